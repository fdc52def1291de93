"""The files of instances, and the disk that stores them."""
