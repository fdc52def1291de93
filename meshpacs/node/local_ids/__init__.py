"""What this clinic's Patient IDs mean to its workstations."""
