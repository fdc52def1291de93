"""Adds migration from another PACS to a node."""

from collections.abc import Callable

import trio

from meshpacs.common.problem_kinds import ProblemKind
from meshpacs.dicom.ae_registry import AeRegistry
from meshpacs.dicom.tls_key_store import TlsCredentials
from meshpacs.features.migration.ae_source import AeSource
from meshpacs.features.migration.migration import Migration
from meshpacs.features.migration.settings import Settings
from meshpacs.features.migration.source import Source
from meshpacs.operation.operated_node import OperatedNode


def set_up(node: OperatedNode) -> Migration:
    migration = Migration(
        node.context, node.stores.notes, node.ownership, node.stores.unreleased, node.audit,
        node.patient_corrections, node.moves, node.dicom_callers,
    )  # fmt: skip
    node.hooks.store_hook = migration
    node.context.checks.add(
        migration.problems, kind=ProblemKind.MIGRATION, before=node.backup_schedule.problems
    )
    return migration


async def run_migrations(
    node: OperatedNode,
    migration: Migration,
    registry: AeRegistry,
    credentials: Callable[[], TlsCredentials | None],
    web_source: Callable[[Settings, str], Source],
) -> None:
    """Run migrations until cancelled. The DICOM server must be up, as a C-MOVE sends to it.

    `web_source` opens a DICOMweb source, given the file of the trusted certificate authorities.
    """
    file = node.context.config

    async def open_source(settings: Settings) -> Source:
        if settings.is_web:
            return await trio.to_thread.run_sync(web_source, settings, file.config.ca)
        await registry.refresh()  # the AE may have been added a moment ago
        title = file.config.ae_titles[0]
        return AeSource(
            settings, registry, title, credentials(), lambda: file.config.private_classes
        )

    await migration.run(open_source)
