"""Shares a study with browsers anywhere: links, the meeting place, and the clinic's answers."""
