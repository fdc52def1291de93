"""`NoteStore`: the file `notes.sqlite`, with the notes about studies, and this node's signatures.

A damaged file is renamed. Other members then send the notes again.
"""

from collections.abc import Callable, Collection
from pathlib import Path

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import Digest, Micros, NodeId
from meshpacs.common.structs import replace
from meshpacs.mesh.membership.authentication import RosterCrypto
from meshpacs.mesh.signed_notes import study_notes
from meshpacs.mesh.signed_notes.note_sync import SCHEMA, NoteTable, ReadNote
from meshpacs.node.core.init_join import StoredIdentity
from meshpacs.node.core.sqlite_store import SqliteStore


class NoteStore(SqliteStore):
    def __init__(
        self,
        path: Path,
        identity: StoredIdentity,
        wall: Callable[[], Micros],
        borrowed: Callable[[], Collection[str]] = tuple,
    ) -> None:
        """For `open`. `wall` returns Unix microseconds.

        `borrowed` returns the restricted studies that this node can have in an emergency.
        """
        super().__init__(path, SCHEMA)
        self._wall = wall
        self._identity = identity
        self._borrowed = borrowed
        self._crypto = RosterCrypto(identity.identity, identity.roster)
        self._key = study_notes.notes_key(identity.secret, identity.mesh)
        self.table = NoteTable(self.connect(), self._spares, self.has_left)
        self.withdrawals = 0
        """Erasures, restrictions and opt-outs that this node has signed since its start."""

    def _spares(self, restriction: study_notes.StudyNote) -> bool:
        """Whether a restriction does not concern this node. For any thread."""
        return self._identity.identity.node in self.table.notes.line_of(restriction.by) or any(
            restriction.about == self.digest(study_uid) for study_uid in self._borrowed()
        )

    def has_left(self, node: NodeId) -> bool:
        """Whether a node is retired or revoked. For any thread."""
        return self._identity.roster.state.has_left(node)

    @property
    def now_s(self) -> int:
        return self._wall() // 1_000_000

    def _rolled_back(self) -> None:
        """Forget notes that were not stored. Conversations go on with the same note table."""
        self.table.reload()

    def digest(self, study_uid: str) -> Digest:
        """The digest by which notes refer to a study."""
        return study_notes.study_digest(self._key, study_uid)

    async def name_study(self, study_uid: str) -> None:
        """Store the UID behind a study's digest, so that its notes can be shown to users."""
        await self.do(lambda _: self.table.name_study(self.digest(study_uid), study_uid))

    def erased(
        self, study_uid: str, origin: NodeId, *, restricted: bool = True
    ) -> study_notes.Erasure | None:
        """The withdrawn part of an origin's manifests; see `StudyNotes.erased`. Thread-safe."""
        if not len(notes := self.table.notes):
            return None
        return notes.erased(self.digest(study_uid), origin, restricted=restricted)

    def seal(self, study_uid: str, content: bytes) -> bytes:
        """Encrypt a note's details about a study."""
        return study_notes.seal(self._key, study_uid, content)

    def unseal(self, study_uid: str, sealed: bytes) -> bytes | None:
        """Decrypt the result of `seal`; None if it is not about this study. For any thread."""
        return study_notes.unseal(self._key, study_uid, sealed)

    def reader(self) -> ReadNote:
        """The verifier of received notes, for any thread.

        Notes of former members and founders count, too, so that the order of arrival is irrelevant.
        """
        mesh, founders = self._identity.mesh, tuple(self._identity.roster.ever_founders)
        return lambda packed: study_notes.read_note(
            packed, mesh, founders, self._crypto.ever_signed
        )

    async def write(
        self,
        act: study_notes.Act,
        about: Digest,
        *,
        number: int = 0,
        reason: str = "",
        after_s: int = 0,
        at_s: int = 0,
        sealed: bytes = b"",
        as_founder: bool = False,
    ) -> study_notes.SignedNote:
        """Sign a note as this node or as the founder, and store it.

        Its time is `at_s` or the present one, and later than `after_s` whatever the clock says.

        Raises:
            LocalFault: the signer has reached the limit of notes.
        """
        node, founder = self._identity.identity.node, self._identity.founder

        def sign(context: bytes, body: bytes) -> bytes:
            if not as_founder:
                return self._crypto.sign(context, body)
            assert founder is not None
            return founder.sign(context, self._identity.mesh, body)

        by = founder.public if as_founder and founder is not None else node
        note = study_notes.StudyNote(
            by, act, about, max(at_s or self.now_s, after_s + 1), number, reason, sealed
        )
        signed = study_notes.write_note(note, sign, by_founder=as_founder)
        while signed.digest in self.table.notes:  # e.g. a hold placed again within a second
            note = replace(note, at_s=note.at_s + 1)
            signed = study_notes.write_note(note, sign, by_founder=as_founder)

        def store() -> None:
            if not self.table.can_sign(by, act):
                raise LocalFault(
                    "This clinic has signed the maximum number of erasures, legal holds and "
                    "receipts.",
                    "Join the mesh again with a new home, and import the old one's archive.",
                )
            now_s = self.now_s
            self.table.add([signed], now_s)
            # Or members would seem to have this note already.
            if act in (*study_notes.WITHDRAWALS, study_notes.Act.OPT_OUT):
                self.table.compare_again(now_s)
                self.withdrawals += 1

        await self.do(lambda _: store())
        return signed
