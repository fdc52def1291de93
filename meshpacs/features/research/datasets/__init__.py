"""A reader's use of a collection: DICOMweb, labels, and exported data sets."""
