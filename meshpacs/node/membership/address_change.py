"""`AddressHistory`: remembers the last change of the address that the router forwards to this node.

Members that knew only the old address cannot learn the new one by themselves, so `health` names
both. The change is stored, because it usually happens overnight, and outlasts restarts.
"""

from pathlib import Path

import trio

from meshpacs.common.ids import Micros
from meshpacs.common.json_file import JsonFile
from meshpacs.common.structs import Frozen


class AddressChange(Frozen):
    """The router's public `host:port` before and after a change."""

    old: str = ""
    """Empty if `new` is the first address."""
    new: str = ""
    noticed_us: Micros = 0
    """When this node learned the new address, in Unix microseconds."""


class AddressHistory:
    def __init__(self, path: Path) -> None:
        self._file = JsonFile(path, AddressChange)
        self.change: AddressChange | None = None
        """The change that led to the mapped address; None without a change, or a mapping."""

    async def note(self, address: str, now_us: Micros) -> None:
        """Take note of the mapped address, which is empty if there is none.

        Raises:
            LocalFault: the change cannot be stored.
        """
        if not address:
            self.change = None
            return
        stored = await trio.to_thread.run_sync(lambda: self._file.now, abandon_on_cancel=True)
        is_new = address != stored.new
        latest = AddressChange(old=stored.new, new=address, noticed_us=now_us) if is_new else stored
        self.change = latest if latest.old else None
        if is_new:
            await trio.to_thread.run_sync(self._file.write, latest, abandon_on_cancel=True)
