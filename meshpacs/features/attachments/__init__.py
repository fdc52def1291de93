"""PDF documents and photos that users add to a study or a patient."""
