"""Portable disks: copies that travel between clinics without the network."""
