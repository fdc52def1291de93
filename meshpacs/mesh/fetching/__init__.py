"""Studies from several holders at once."""
