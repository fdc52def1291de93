"""The steps of an upgrade in their order, and the functions that run them.

A step is durable when it returns, and safe to repeat after a crash. It leaves a missing or damaged
file to the node.

Most steps recognize the old format in their file, and change nothing otherwise. Each start of a
node runs these, because an old file can come into a current home: from a backup, with a moved
archive, or on a disk that was not mounted. Any other step would take a later release's choice for
an old default, so it runs only in a home of the format that it converts.

Commands run steps only if `Home.needs_upgrade`, so the first new step of a release also raises
`HOME_FORMAT`.

`setup`, an offline `import` and each `home_command` are such commands; `backup`, `restore` and
`config check` are not. Steps run under the home's lock. The new format is written to `mesh.json`
first, so that older releases refuse the home; the former one stays there until the last step ends.

Old formats remain outside this package only for signed bytes and DICOM files, work that takes
hours, files outside the home, and values that only a later message or a person can supply.
"""

from collections.abc import Awaitable, Callable
from contextlib import ExitStack

from meshpacs.archive.files.disk_space import free_reserve_to_start
from meshpacs.common.disk import disk_faults
from meshpacs.common.errors import LocalFault
from meshpacs.common.sqlite_library import check_sqlite
from meshpacs.features.whole_node import WholeNode
from meshpacs.node.core.home import FORMAT_OF_0_9_0, HOME_FORMAT, Home
from meshpacs.upgrades import decisions, indexes, json_files, practice_software, settings, stores

ANY_FORMAT = HOME_FORMAT

STEPS: dict[Callable[[Home], None], int] = {
    indexes.complete_archive_index: ANY_FORMAT,
    indexes.complete_collection_indexes: ANY_FORMAT,
    stores.extend_notes: ANY_FORMAT,
    decisions.move_restrictions: ANY_FORMAT,
    decisions.move_opt_outs: ANY_FORMAT,
    decisions.move_unreleased: ANY_FORMAT,
    stores.count_grants: ANY_FORMAT,
    stores.limit_work_item_depth: ANY_FORMAT,
    practice_software.convert_outbox: ANY_FORMAT,
    json_files.add_viewer_digest: ANY_FORMAT,
    json_files.drop_alerts_without_key: ANY_FORMAT,
    json_files.note_time_of_update: FORMAT_OF_0_9_0,
    settings.convert_settings: FORMAT_OF_0_9_0,
}
"""Each step, with the newest format of a home that it converts."""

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
        former = home.format
        if former < HOME_FORMAT:
            home.set_format(is_upgraded=False)  # first, so that older releases refuse the home
        for step, newest_format in STEPS.items():
            if former <= newest_format:
                step(home)
        if former < HOME_FORMAT:
            home.set_format(is_upgraded=True)
        # Only now: a repeated `convert_settings` would take a missing `trust_host` for true.
        settings.remove_retired_options(home)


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
