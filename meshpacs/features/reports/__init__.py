"""Reports: drafts, signing, and their delivery to the owner of the study."""
