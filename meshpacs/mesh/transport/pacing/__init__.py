"""Slows down copies and prefetches, so that neither users nor the telephone notice them."""
