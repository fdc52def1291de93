"""The studies that a clinic shares by links: the file `shares.json`.

Only the running node changes the file. It has the keys of the links, so only the node's user can
read it.
"""

import hashlib
import hmac
import secrets
from collections.abc import Callable
from enum import StrEnum
from pathlib import Path

import trio

from meshpacs.common.clock import wall_us
from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import SECOND, Micros, NodeId
from meshpacs.common.json_file import JsonFile
from meshpacs.common.structs import Frozen, replace
from meshpacs.web.sharing.sealed_channel import NODE_BYTES, LinkSecret, share_id

MAX_SHARES = 10_000
KEPT_S = 90 * 24 * 3600
"""How long ended shares stay in the list, so that their links can say why they do not open."""

CODE_DIGITS = 4
WRONG_CODES = 5
"""Wrong codes after which a link is closed: the chance to guess one is 1 in 2,000."""

LONGEST_S = 365 * 24 * 3600

MAX_USES = 1_000
"""The highest limit on a link's openings, and the number of opening times that are kept."""

Now = Callable[[], Micros]


class ShareState(StrEnum):
    """Whether a link can be opened."""

    OPEN = "open"
    EXPIRED = "expired"
    USED = "used"
    """The link has reached its limit of openings."""
    REVOKED = "revoked"
    GUESSED = "guessed"
    """Somebody has typed too many wrong codes."""
    WAITING = "waiting"
    """Shown to staff instead of `OPEN`, while a restored node holds the link's study back."""


ENDED = (ShareState.REVOKED, ShareState.EXPIRED)
"""The states that end all access.

In other states, browsers that have opened a link may still be looking at the study.
"""


def can_be_revoked(state: ShareState) -> bool:
    """Whether a link in this state still gives somebody access."""
    return state not in ENDED


class Share(Frozen):
    """One link."""

    id: str
    """The link's name in commands. It is not a secret, and opens nothing."""
    key: str
    study_uid: str
    series: tuple[str, ...]
    """The shared series; empty: the whole study."""
    created_us: int
    until_us: int
    by: str
    """The user who made the link."""
    address: str
    """The address of the meeting place."""
    uses: int = 0
    """How often it may be opened; 0: any number of times."""
    code: str = ""
    """The code that a visitor must type; empty: none."""
    opened_us: tuple[int, ...] = ()
    opened_by: tuple[str, ...] = ()
    """Digests of the secrets with which browsers that have opened the link can return to it."""
    revoked: bool = False
    wrong_codes: int = 0
    marks: bool = False
    """Whether its visitors may store annotations on the images in the archive."""
    decisions: frozenset[str] | None = None
    """`ShareRules.decisions` at creation. For a link of 0.2.0, only the notes' times can tell."""
    patients: frozenset[str] | None = None
    """`ShareRules.patients` when the link was made."""
    download: bool = False
    """Whether its visitors may download, save and print the images."""
    local: bool = False
    """Whether `address` is that of this node's page, which is not a meeting place for others."""

    @property
    def credential(self) -> str:
        """Identifies the link in the note about its revocation."""
        return f"link {self.id}"

    def state(self, now_us: int) -> ShareState:
        """Whether the link can be opened."""
        if self.revoked:
            return ShareState.REVOKED
        if self.wrong_codes >= WRONG_CODES:
            return ShareState.GUESSED
        if now_us >= self.until_us:
            return ShareState.EXPIRED
        if self.uses and len(self.opened_us) >= self.uses:
            return ShareState.USED
        return ShareState.OPEN

    def link(self, clinic: NodeId) -> str:
        """The whole link."""
        secret = LinkSecret(clinic[:NODE_BYTES], bytes.fromhex(self.key))
        return f"{self.address}/s#{secret}"


class _Document(Frozen):
    shares: tuple[Share, ...] = ()


class NewShare(Frozen):
    """A request for a new link."""

    study_uid: str
    for_s: int
    by: str
    address: str
    series: tuple[str, ...] = ()
    uses: int = 0
    with_code: bool = False
    marks: bool = False
    decisions: frozenset[str] | None = None
    patients: frozenset[str] | None = None
    download: bool = False
    local: bool = False


class Shares:
    """All shares of a running node."""

    def __init__(self, file: Path, clinic: NodeId, now_us: Now = wall_us) -> None:
        """The first use reads the file."""
        self._file = JsonFile(file, _Document, "share the studies again")
        self._clinic = clinic
        self._now_us = now_us
        self._changing = trio.Lock()
        self._shares: dict[str, Share] | None = None

    def all(self) -> tuple[Share, ...]:
        """All shares, the newest first.

        Raises:
            Damaged: the file was changed, and is wrong.
        """
        return tuple(reversed(self._read().values()))

    def state(self, share: Share) -> ShareState:
        """Whether a link can be opened now."""
        return share.state(self._now_us())

    def studies(self) -> set[str]:
        """The studies of the links that have not ended."""
        return {share.study_uid for share in self.all() if self.state(share) not in ENDED}

    def has_local(self) -> bool:
        """Whether any link leads to this node's own page.

        Ended links count too, because the page must say that they have ended.
        """
        return any(share.local for share in self._read().values())

    def find(self, wanted: bytes) -> Share | None:
        return self._read().get(wanted.hex())

    async def add(self, new: NewShare) -> Share:
        """Make a link; it is stored when this returns.

        Raises:
            LocalFault: the time is out of range, or there are too many.
        """
        if not 0 < new.for_s <= LONGEST_S:
            raise LocalFault("A link cannot be valid for that long.", "Choose up to a year.")
        key = LinkSecret.new(self._clinic).key
        now_us = self._now_us()
        code = f"{secrets.randbelow(10**CODE_DIGITS):0{CODE_DIGITS}}" if new.with_code else ""
        share = Share(
            share_id(key).hex(), key.hex(), new.study_uid, new.series, now_us,
            now_us + new.for_s * SECOND, new.by, new.address, new.uses, code,
            marks=new.marks, decisions=new.decisions, patients=new.patients,
            download=new.download, local=new.local,
        )  # fmt: skip
        async with self._changing:
            kept = {
                other.id: other
                for other in self._read().values()
                if other.until_us + KEPT_S * SECOND > now_us
            }
            if len(kept) >= MAX_SHARES:
                raise LocalFault("There are {n} links.", "Revoke those not needed.").format(
                    n=len(kept)
                )
            await self._write(kept | {share.id: share})
        return share

    async def revoke(self, which: str) -> tuple[Share, ...]:
        """Revoke the link with this id, or all links of a study, and return the revoked links.

        Raises:
            LocalFault: there is none that can be opened.
        """
        async with self._changing:
            found = tuple(
                replace(share, revoked=True)
                for share in self._read().values()
                if which in (share.id, share.study_uid) and can_be_revoked(self.state(share))
            )
            if not found:
                raise LocalFault(
                    "No link that can be opened is called {which!r}.",
                    "`meshpacs share list` shows all.",
                ).format(which=which)
            await self._replace(*found)
        return found

    async def mark_revoked(self, share: Share) -> None:
        """Store a link as revoked, because something has happened to its study that ends it."""
        async with self._changing:
            if (present := self._read().get(share.id)) is not None:
                await self._replace(replace(present, revoked=True))

    async def open(self, share: Share, code: str, secret: str) -> ShareState | None:
        """Count an opening of a link before anything is shown, and return the link's state.

        Returns None if the code is wrong. A browser that has opened the link before with the same
        secret needs no code, and is not counted again.
        """
        digits = "".join(filter(str.isdecimal, code))
        browser = hashlib.sha256(secret.encode()).hexdigest()
        async with self._changing:
            share = self._read()[share.id]
            state = self.state(share)
            if state in (ShareState.OPEN, ShareState.USED) and browser in share.opened_by:
                return ShareState.OPEN
            if state is not ShareState.OPEN:
                return state
            if share.code and not digits:
                return None  # a reconnecting browser sends no code, which is not a wrong guess
            if share.code and not hmac.compare_digest(digits.encode(), share.code.encode()):
                wrong = share.wrong_codes + 1
                await self._replace(replace(share, wrong_codes=wrong))
                return ShareState.GUESSED if wrong >= WRONG_CODES else None
            opened = replace(
                share,
                opened_us=(*share.opened_us, self._now_us())[-MAX_USES:],
                opened_by=(*share.opened_by, browser)[-MAX_USES:],
                wrong_codes=0,
            )
            await self._replace(opened)
            return ShareState.OPEN

    async def _replace(self, *changed: Share) -> None:
        await self._write(self._read() | {share.id: share for share in changed})

    def _read(self) -> dict[str, Share]:
        if self._shares is None:
            self._shares = {share.id: share for share in self._file.now.shares}
        return self._shares

    async def _write(self, shares: dict[str, Share]) -> None:
        await trio.to_thread.run_sync(self._file.write, _Document((*shares.values(),)))
        self._shares = shares
