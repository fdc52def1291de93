"""The text index: finds studies by the words and numbers in any of their attributes."""
