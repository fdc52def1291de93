"""Collections: pseudonymised studies that clinics release for research or teaching."""
