"""Keeps the private values that converters need, as numbers and listed terms (PS3.15 E.3.10)."""
