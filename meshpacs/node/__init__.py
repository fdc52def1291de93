"""The core of a node: stores, searches, fetches, replicates, withholds and erases."""
