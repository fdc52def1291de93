"""Converts a home of an earlier release to today's format. `steps.py` has the list of steps."""
