"""Scheduled examinations, their performed steps (MPPS), and work items of UPS-RS."""
