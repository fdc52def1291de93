"""The calling side of the admin API, which the commands and the Python client share."""
