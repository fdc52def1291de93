"""meshpacs: every clinic keeps its own archive; together they act as one."""

__version__ = "0.8.0"
"""The release's version. It is set here alone."""
