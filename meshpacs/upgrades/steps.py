"""The steps of an upgrade in their order, and the functions that run them.

A step recognizes the old format in its file, and changes nothing otherwise. It is durable when it
returns, and safe to repeat after a crash. It leaves a missing or damaged file to the node.

Each start of a node runs all steps, because an old file can come into a current home: from a
backup, with a moved archive, or on a disk that was not mounted. Commands run them only if
`Home.needs_upgrade`, so the first new step of a release also raises `HOME_FORMAT`.
"""

from collections.abc import Awaitable, Callable
from contextlib import ExitStack

from meshpacs.archive.files.disk_space import free_reserve_to_start
from meshpacs.common.disk import disk_faults
from meshpacs.common.errors import LocalFault
from meshpacs.common.sqlite_library import check_sqlite
from meshpacs.features.whole_node import WholeNode
from meshpacs.node.core.home import Home
from meshpacs.upgrades import decisions, indexes, json_files, practice_software, settings, stores

STEPS: tuple[Callable[[Home], None], ...] = (
    indexes.complete_archive_index,
    indexes.complete_collection_indexes,
    stores.extend_notes,
    decisions.move_restrictions,
    decisions.move_opt_outs,
    decisions.move_unreleased,
    stores.count_grants,
    stores.limit_work_item_depth,
    practice_software.convert_outbox,
    json_files.add_viewer_digest,
    json_files.drop_alerts_without_key,
    json_files.note_time_of_update,
    settings.encrypt_new_backups,
    settings.convert_settings,
)

NODE_STEPS: tuple[Callable[[WholeNode], Awaitable[None]], ...] = (
    practice_software.announce_proposals,
    practice_software.file_results,
)
"""The steps that need a node's studies and decisions. They follow `STEPS`, before it serves."""


def run_steps(home: Home) -> None:
    """Run `STEPS` in a home that this process has locked.

    Raises:
        LocalFault: a newer version has changed the home.
        MeshError: the disk is full or failing, or decisions about patients cannot be read.
    """
    with disk_faults(home.folder):
        if is_old := home.needs_upgrade:
            home.set_format(is_upgraded=False)  # first, so that older releases refuse the home
        for step in STEPS:
            step(home)
        if is_old:
            home.set_format(is_upgraded=True)


def upgrade(home: Home) -> None:
    """Lock a home that needs an upgrade, and `run_steps`. Raises LocalFault if it is in use."""
    check_sqlite()
    free_reserve_to_start(home.archive)
    with ExitStack() as stack:
        try:
            stack.enter_context(home.lock())
        except LocalFault as in_use:
            raise LocalFault(
                f"{in_use.what} This version of meshpacs must upgrade it first.",
                "If an earlier version is running, stop it with `meshpacs down`, make a backup, "
                "and try again.",
            ) from in_use
        run_steps(home)
