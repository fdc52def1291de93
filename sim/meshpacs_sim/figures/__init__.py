"""Draws figures and builds HTML pages from numbers that the caller has computed."""
