"""What this clinic's Patient IDs mean, in searches and retrievals."""
