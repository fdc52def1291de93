"""Lossless compression of chunks and rows between nodes and on portable disks (PROTOCOL 9.8).

Sizes depend on the content, so an observer can recognise a study whose images they have. One who
can repeatedly put text into an instance can test guesses about its other attributes, and through
the dictionary about its series. Sorted lists are compressed several rows at a time, which allows
the same across patients despite padding; so they are not compressed if any member limits its
readers. A dictionary is always a chunk that the link has carried, so the receiver may read it.

The receiver measures the bandwidth. A sender cannot tell a slow connection from a receiver that is
busy decoding, and would never stop compressing. Portable disks get zstd only: JPEG-LS is slower
than a disk, and the writer cannot ask whether the receiver has it.
"""
