"""Keeps a node running and its data safe: health, backup, repair and S3. It uses the core."""
