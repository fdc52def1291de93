"""The views "Scheduled" and "Practice software"."""
