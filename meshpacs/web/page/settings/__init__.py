"""The views under "Settings", and the audit log."""
