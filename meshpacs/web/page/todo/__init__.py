"""The view "To do": one list of everything that waits for a user."""
