"""What a reader does with a collection: DICOMweb, labels, and exported data sets."""
