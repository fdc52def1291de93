"""Signed notes about studies, which all members keep equal (PROTOCOL 11)."""
