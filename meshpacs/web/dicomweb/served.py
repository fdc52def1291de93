"""What a DICOMweb address serves: the archives of the mesh, or one collection."""

from meshpacs.node.research.datasets.studies import CollectionStudies
from meshpacs.node.service import NodeService

Served = NodeService | CollectionStudies
