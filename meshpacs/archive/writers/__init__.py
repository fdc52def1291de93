"""Writes received and fetched instances into the archive."""
