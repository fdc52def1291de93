"""Questions to a colleague at another clinic, and their answers."""
