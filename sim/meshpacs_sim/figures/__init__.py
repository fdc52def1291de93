"""Figures and HTML pages from given numbers."""
