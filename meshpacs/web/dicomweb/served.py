"""The source of the studies at a DICOMweb address: the archives of the mesh, or one collection."""

from meshpacs.features.research.datasets.studies import CollectionStudies
from meshpacs.features.whole_node import WholeNode

Served = WholeNode | CollectionStudies
