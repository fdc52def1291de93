"""Finds and repairs damaged images, lost manifests and lost studies."""
