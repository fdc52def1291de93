"""The study list, and the views that bring studies in or take them out."""
