"""Reads lists, dates, times, rates and modalities as users type them; no I/O."""
