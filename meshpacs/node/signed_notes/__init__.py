"""Stores signed notes about studies, and exchanges them with other members."""
