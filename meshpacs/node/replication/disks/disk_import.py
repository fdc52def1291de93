"""`DiskImport`: takes the copies that a portable disk has for this node (PROTOCOL 13).

Each study is treated as an offer of the disk's writer, and fetched from a `DiskChannel`, so
verification and leases work as over the network, which also supplies any unreadable parts.
"""

from collections import Counter, deque
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import trio

from meshpacs.common.disk import DiskFull
from meshpacs.common.errors import Damaged, LocalFault, MeshError, PeerFault
from meshpacs.common.ids import NodeId, short
from meshpacs.common.instances import study_root
from meshpacs.common.logger import log
from meshpacs.common.structs import Component
from meshpacs.common.tally import NotDone, Tally
from meshpacs.mesh.fetching.manifest import StudyManifests
from meshpacs.mesh.fetching.manifest_reader import VerifiedManifests
from meshpacs.mesh.membership.authentication import RosterCrypto
from meshpacs.mesh.protocol.messages import (
    Chunk,
    LeasedStudy,
    Leaves,
    Manifests,
    Message,
    Missing,
    OfferAnswer,
    WantChunks,
    WantLeaves,
    WantManifests,
)
from meshpacs.node.core.context import NodeContext
from meshpacs.node.replication.copy_maker import CopyMaker, OfferedSpaceUsed
from meshpacs.node.replication.disks import disk_folder
from meshpacs.node.replication.disks.disk_format import StudyReader
from meshpacs.node.replication.hourly_contacts import HourlyContacts
from meshpacs.node.replication.views import DiskImportView, DiskProgress

AT_ONCE = 2
"""Studies imported at once: one is read while one is synced, and network copies still run."""

FAILED_IN_A_ROW = 3
"""Consecutive failed studies after which a disk counts as removed or broken."""

OUTCOMES = {
    OfferAnswer.ACCEPTED: "studies",
    OfferAnswer.HELD: "held",
    OfferAnswer.NO_SPACE: "no_space",
    OfferAnswer.REFUSED: "declined",
}
"""The field of `DiskImportView` that counts an answer."""

REASONS = {
    "no_space": "This node offers too little space.",
    "declined": "A user has deleted it here.",
    "erased": "It was erased at all clinics after the disk was written.",
    "damaged": (
        "It is damaged or incomplete on the disk. The missing parts are copied over the network."
    ),
}
"""The reasons of the outcomes without a copy."""

Check = Callable[[str, StudyManifests, NodeId], VerifiedManifests]


class DiskChannel:
    """Answers the requests of a fetch from a study on the disk, as a member does (PROTOCOL 9.3)."""

    def __init__(self, study: StudyReader) -> None:
        """The study stays open until the fetch has ended."""
        self._study = study
        self._answers: deque[Iterator[Message]] = deque()
        self._requested = trio.Event()

    async def send(self, *messages: Message) -> None:
        await trio.lowlevel.checkpoint()
        self._answers.extend(self._answer(message) for message in messages)
        self._requested.set()

    async def receive(self) -> Message:
        """Read the next answer from the disk, and if needed wait for a request."""
        while True:
            while self._answers:
                answer = await trio.to_thread.run_sync(next, self._answers[0], None)
                if answer is not None:
                    return answer
                self._answers.popleft()
            self._requested = trio.Event()
            await self._requested.wait()

    def _answer(self, message: Message) -> Iterator[Message]:
        study = self._study
        head = self._study.head
        match message:
            case WantManifests(request):
                yield Manifests(request, head.study_uid, head.manifests, more=False, held=head.held)
            case WantLeaves(request, roots):
                for root in roots:
                    yield Leaves(request, root, study.leaves(root))
            case WantChunks(request, ranges):
                for root, first, count in ranges:
                    for index in range(first, first + count):
                        leaf = study.leaf(root, index)
                        if leaf is None:
                            yield Missing(request, root)
                            break
                        yield Chunk(request, root, index, leaf)
            case _:
                raise PeerFault(f"A disk cannot answer a {type(message).__name__}.")


class DiskImport(Component):
    _context: NodeContext
    _maker: CopyMaker
    _contacts: HourlyContacts
    _check: Check
    """Verifies manifests. Nothing is read before `run`."""
    _disk: Path

    def __post_init__(self) -> None:
        self._counts: Counter[str] = Counter()
        self._copied_bytes = self._done_bytes = self._total = self._total_bytes = 0
        self._open: dict[StudyReader, None] = {}
        self._failed_in_a_row = 0
        self._not_done: list[NotDone] = []
        self._unusable: tuple[str, ...] = ()

    @property
    def progress(self) -> DiskProgress:
        """The studies and bytes imported so far."""
        reading = sum(study.read_bytes for study in self._open)
        return DiskProgress(
            self._counts.total(),
            self._total,
            min(self._done_bytes + reading, self._total_bytes),
            self._total_bytes,
        )

    async def run(self, *, from_former: bool) -> DiskImportView:
        """Import all studies that are for this node.

        With `from_former`, do so even if the clinic that wrote the disk has left the mesh.

        Raises:
            LocalFault: there are none, or they are not accepted.
            MeshError: the disk has failed. Copies that were made stay.
        """
        found = await disk_folder.on_disk(
            self._disk, lambda: self._find_folders(from_former=from_former)
        )
        self._total = sum(len(studies) for _, studies in found)
        self._total_bytes = sum(study.size_bytes for _, studies in found for study in studies)
        for folder, studies in found:
            try:
                await self._take_all(folder, studies)
            finally:
                # The writer may be offline now: then it hears of the copies at the next contact.
                self._contacts.renew_now(folder.writer)
        done = self._counts["studies"] + self._counts["held"]
        view = DiskImportView(
            tally=Tally.of(self._total, done, self._not_done, "studies"),
            folder=self._disk,
            unusable=self._unusable,
            bytes=self._copied_bytes,
            **{name: self._counts[name] for name in (*OUTCOMES.values(), "erased", "damaged")},
        )
        log.info("disk_taken", **{name: count for name, count in self._counts.items() if count})
        return view

    # ------------------------------------------------------------ whose copies

    def _find_folders(
        self, *, from_former: bool
    ) -> list[tuple[disk_folder.DiskFolder, list[disk_folder.StoredStudy]]]:
        context = self._context
        identity = context.stored_identity.identity
        members = context.roster.members()
        crypto = RosterCrypto(identity, context.roster)
        list(self._disk.iterdir())  # raises if the folder is missing
        found: list[disk_folder.DiskFolder] = []
        for_others: list[MeshError] = []
        unusable: list[MeshError] = []
        for path in disk_folder.copy_folders(self._disk):
            try:
                folder = disk_folder.DiskFolder.open(path, identity, crypto, members)
            except disk_folder.OtherReceiver as other:
                for_others.append(self._for_other(other.receiver))
            except (LocalFault, Damaged) as fault:
                unusable.append(fault)
            else:
                if folder.receiver != identity.node:
                    for_others.append(self._for_other(folder.receiver))
                elif folder.writer in members or from_former:
                    found.append(folder)
                else:
                    unusable.append(self._former(folder.writer))
        nothing = LocalFault(
            f"There are no copies in {self._disk}.",
            "Name the folder where the disk is mounted. The other clinic writes the disk with "
            "`meshpacs copies export`.",
        )
        if not found:
            raise (*unusable, *for_others, nothing)[0]
        self._unusable = tuple(map(str, unusable))
        return [(folder, folder.studies()) for folder in found]

    def _for_other(self, receiver: NodeId | None) -> LocalFault:
        if receiver is None:
            return LocalFault(
                f"The copies in {self._disk} are for a node that is not a member of this mesh.",
                "Ask the clinic that wrote the disk. If this node has joined again since, have "
                "the disk written again.",
            )
        return LocalFault(
            f"The copies in {self._disk} are for {self._context.names()[receiver]}.",
            "Only that node can read them. Import them there.",
        )

    def _former(self, writer: NodeId) -> LocalFault:
        name = self._context.names().get(writer, short(writer))
        return LocalFault(
            f"{name}, which wrote this disk, is no longer a member.",
            "If you know that the disk comes from that clinic, for example because its host was "
            "lost, add --from-former-member.",
        )

    # ------------------------------------------------------------ studies

    async def _take_all(
        self, folder: disk_folder.DiskFolder, studies: list[disk_folder.StoredStudy]
    ) -> None:
        rest = iter(studies)

        async def work() -> None:
            for study in rest:
                uid, outcome = await self._take(folder, study)
                self._counts[outcome] += 1
                if reason := REASONS.get(outcome):
                    reason += "" if uid else f" Its file is {study.path}."
                    is_fault = outcome in ("no_space", "damaged")
                    self._not_done.append(NotDone(uid, reason, is_fault=is_fault))
                self._done_bytes += study.size_bytes

        async with trio.open_nursery() as nursery:
            for _ in range(AT_ONCE):
                nursery.start_soon(work)

    async def _take(
        self, folder: disk_folder.DiskFolder, stored: disk_folder.StoredStudy
    ) -> tuple[str, str]:
        """Import one study; return its UID if known, and its field of `DiskImportView`."""
        try:
            study = await trio.to_thread.run_sync(StudyReader, stored.path, folder.secret)
        except (Damaged, OSError) as error:
            return "", self._damaged(error)
        self._open[study] = None
        uid = study.head.study_uid
        try:
            return uid, await self._copy(folder, study)
        except (DiskFull, OfferedSpaceUsed):
            return uid, "no_space"
        except LocalFault:  # it is being deleted here
            return uid, "declined"
        except MeshError as fault:
            return uid, self._damaged(study.fault or fault)
        finally:
            del self._open[study]
            study.close()

    def _damaged(self, error: MeshError | OSError) -> str:
        if isinstance(error, OSError):
            self._failed_in_a_row += 1
            if self._failed_in_a_row >= FAILED_IN_A_ROW:
                raise disk_folder.portable_disk_fault(error, self._disk) from error
        cause = error.what if isinstance(error, MeshError) else error.strerror
        log.warning("disk_study_damaged", cause=cause)
        return "damaged"

    async def _copy(self, folder: disk_folder.DiskFolder, study: StudyReader) -> str:
        head = study.head
        writer = folder.writer
        uid = head.study_uid
        received = StudyManifests(head.manifests, head.held)
        verified = await trio.to_thread.run_sync(self._check, uid, received, writer)
        listed = {entry for manifest in verified.manifests for entry in manifest.entries}
        entries = [entry for entry in verified.held if entry in listed]
        if not entries:
            return "erased"
        size = sum(entry.size_bytes for entry in entries)
        offer = LeasedStudy(uid, head.origin, study_root(entries), len(entries), size)

        @asynccontextmanager
        async def links(_holder: NodeId) -> AsyncIterator[DiskChannel]:
            yield DiskChannel(study)

        answer = await self._maker.copy_from_disk(writer, (offer, (writer,)), links)
        self._failed_in_a_row = 0
        if answer is OfferAnswer.ACCEPTED:
            self._copied_bytes += size
        return OUTCOMES[answer]
