"""Prefetch: fetches the priors of expected patients from other clinics into the cache."""
