"""The source of a DICOMweb address: the archives of the mesh, or one collection."""

from meshpacs.node.research.datasets.studies import CollectionStudies
from meshpacs.node.service import NodeService

Served = NodeService | CollectionStudies
