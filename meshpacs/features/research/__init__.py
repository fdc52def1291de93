"""Research and teaching: reviews of de-identified studies, collections, data sets and cases."""
