"""Reproductions of published and analytic results."""
