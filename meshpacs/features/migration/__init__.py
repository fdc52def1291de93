"""Migration: copies the whole archive of another PACS (docs/migration.md).

An AE is read by C-FIND (Study Root) and C-MOVE or C-GET, and a DICOMweb source by QIDO-RS and
WADO-RS, without redirects or proxies. Queries return no sizes, so size and remaining time are
estimates. A C-MOVE cannot be slowed down, so a speed limit delays the next one. The work waits
while less than 1 GiB is free, so that modalities can still store.

A study stays unreleased after a crash, a restore, a rebuilt index or an import into another node.
"""
