"""Imports files, folders, zip files and DICOMDIR media."""
