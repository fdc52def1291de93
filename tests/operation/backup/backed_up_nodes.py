"""Backs up whole nodes, loses their homes and restores them."""

import shutil
from functools import partial
from pathlib import Path

import pytest
import trio

from meshpacs.operation.backup import backup
from meshpacs.operation.backup import folder as backup_folder
from meshpacs.operation.backup.backup import BackupDone, back_up
from meshpacs.operation.backup.restore import restore
from tests.node.whole_nodes import LocalNode


@pytest.fixture
def own_backup_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let backups count, although a test has only one disk."""
    monkeypatch.setattr(backup, "share_disk", lambda *_: False)


def quiet(_done: int, _total: int) -> None:
    """Show no progress."""


back_up_plain = partial(back_up, encrypt=False)
"""For tests that read the backup's files, or restore it without a key."""


async def save(node: LocalNode, folder: Path, **options: bool | None) -> BackupDone:
    """Make a plain backup, unless `encrypt` is given."""
    run = partial(back_up_plain, node.home, folder, quiet, **options)
    return await trio.to_thread.run_sync(run)


def uid(number: int) -> str:
    return f"1.2.826.0.1.{number}"


async def lose_and_restore(node: LocalNode, folder: Path) -> None:
    """The node's machine is lost; another one gets the backup."""
    await node.stop()
    paper = backup_folder.BackupFolder.open(folder, node.home).coding.key
    shutil.rmtree(node.home.folder)
    await trio.to_thread.run_sync(restore, folder, node.home, quiet, None, paper)
    await node.start()
