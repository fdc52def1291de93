"""The DICOM requests that this node sends to other AEs (SCU)."""
