"""The views of a patient, and of the decisions about their data."""
