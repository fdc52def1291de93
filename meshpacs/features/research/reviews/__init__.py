"""Reviews of studies that are to leave de-identified."""
