"""The views of teaching cases, collections and requests for studies."""
