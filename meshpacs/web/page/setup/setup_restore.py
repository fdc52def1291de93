"""`SetupRestore`: the view of `meshpacs setup` that restores a backup in place of a new node."""

from collections.abc import Mapping
from pathlib import Path

import trio
from starlette.requests import Request
from starlette.responses import HTMLResponse, Response

from meshpacs.common.backoff import Backoff
from meshpacs.common.errors import LocalFault
from meshpacs.common.workers import UNTIL_WOKEN, Worker
from meshpacs.node.core.home import Home
from meshpacs.operation.backup.coding import BackupKey
from meshpacs.operation.backup.folder import KeyNeeded
from meshpacs.operation.backup.restore import UNFINISHED, Restored, restore
from meshpacs.web.page.view_base import HEADERS, render

RESTORE_PATH = "/setup/restore"


class SetupRestore:
    """Restores in the background: that can take hours, and the browser may be closed meanwhile."""

    def __init__(self, home: Home) -> None:
        self._home = home
        self._form: Mapping[str, str] = {}
        self.progress: tuple[int, int] | None = None
        """The restored images and their total; None unless a restore is running."""
        self.result: Restored | None = None
        self.worker = Worker(
            "restore", self._restore, UNTIL_WOKEN, retry_s=Backoff(UNTIL_WOKEN, UNTIL_WOKEN)
        )

    @property
    def has_begun(self) -> bool:
        """Whether a restore into the home has begun, even if it was interrupted."""
        is_unfinished = (self._home.folder / UNFINISHED).exists() and not self._home.has_node
        return bool(self.progress or self.result or is_unfinished)

    def start(self, form: Mapping[str, str]) -> None:
        if self.progress is None and not self._home.has_node:
            self._form = form
            self.progress = (0, 0)
            self.worker.wake()

    async def _restore(self) -> None:
        if self.progress is not None:
            try:
                self.result = await trio.to_thread.run_sync(self._work, abandon_on_cancel=True)
            finally:
                self.progress = None

    def _work(self) -> Restored:
        def show(done: int, total: int) -> None:
            trio.from_thread.check_cancelled()
            self.progress = done, total

        # Windows copies a path with quotes.
        folder, typed, images = (
            self._form.get(name, "").strip(' \t"') for name in ("folder", "backup_key", "images")
        )
        key = BackupKey.parse(typed) if typed else None
        place = str(Path(images).absolute()) if images else None
        try:
            return restore(Path(folder), self._home, show, place, key)
        except KeyNeeded as error:
            raise LocalFault(
                "The backup in {folder} is encrypted.", "Type its key as you wrote it down."
            ).format(folder=folder) from error

    def page(self, request: Request) -> Response:
        """The form, the progress or the result."""
        page = render(
            request, "setup_restore.html", step=0, fields=self._form, error=self.worker.fault,
            progress=self.progress, result=self.result, has_begun=self.has_begun,
        )  # fmt: skip
        return HTMLResponse(page, 200, HEADERS)
