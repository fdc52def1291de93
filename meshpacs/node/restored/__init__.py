"""Withholds what a restored or set-back home cannot know to be allowed."""
