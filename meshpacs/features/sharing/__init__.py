"""The mesh's part of share links."""
