"""Exports with a DICOMDIR: studies for a patient, or the whole archive."""
