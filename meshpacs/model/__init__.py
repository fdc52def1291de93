"""Keeps the module name under which release 0.1.0 had its exceptions."""
