"""The built-in viewer with its timeline and reports, the full viewer, and links that open them."""
