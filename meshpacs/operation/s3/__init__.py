"""Runs the transfers and the cache of an archive in S3, and sets it up."""
