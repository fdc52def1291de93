"""The view "Mesh", and those that invite and remove clinics."""
