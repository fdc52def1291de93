"""The DICOM services that this node provides (SCP)."""
