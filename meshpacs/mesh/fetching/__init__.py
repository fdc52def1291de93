"""Fetches studies from several holders at once."""
