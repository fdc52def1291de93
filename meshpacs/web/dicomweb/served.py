"""The source of the studies at a DICOMweb address: the archives of the mesh, or one collection."""

from meshpacs.node.research.datasets.studies import CollectionStudies
from meshpacs.node.service import NodeService

Served = NodeService | CollectionStudies
