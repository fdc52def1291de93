"""Migration: copies the whole archive of another PACS (docs/migration.md)."""
