"""Adds scheduled backups, and the ways back from a backup or an old home, to a node."""

from functools import partial

from meshpacs.common.problem_kinds import ProblemKind
from meshpacs.node.audit.syslog import unsent_entries
from meshpacs.node.service import NodeService
from meshpacs.operation.backup.backup import backup_age
from meshpacs.operation.backup.old_home_import import OldHomeImport
from meshpacs.operation.backup.partial_restore import Backups, replaced_archive
from meshpacs.operation.backup.schedule import BackupSchedule


def set_up(node: NodeService) -> tuple[Backups, BackupSchedule]:
    context = node.context
    backups = Backups(
        context, node.fetch_services, node.note_exchange, node.erased_copies, node.audit
    )
    schedule = BackupSchedule(context.home, context.config)
    add_check = context.checks.add
    add_check(schedule.problems, kind=ProblemKind.BACKUP_FAILED, before=node.activity.problems)
    add_check(partial(backup_age, context), kind=ProblemKind.BACKUP, before=unsent_entries)
    add_check(partial(replaced_archive, context), kind=ProblemKind.RESTORE, before=unsent_entries)
    node.hooks.workers.append(schedule.worker)
    return backups, schedule


def old_home_import(node: NodeService) -> OldHomeImport:
    """Create the screen for the files of one import."""
    return OldHomeImport(
        node.context, node.fetch_services, node.note_exchange, node.restrictions, node.opt_outs,
        node.consents, node.stores.unreleased, node.match_decisions, node.rejections, node.moves,
        node.access_changes,
    )  # fmt: skip
