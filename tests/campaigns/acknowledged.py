"""What a node has acknowledged, and the check that it still has all of it after an interruption.

A node may lose what it has not acknowledged yet. It must keep the rest: instances byte for byte,
members, revocations, and its boot number, which only grows.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from meshpacs.archive.archive import Archive
from meshpacs.archive.contents import Contents
from meshpacs.common.errors import Damaged, MeshError
from meshpacs.common.instances import LeafDigests, leaf_count
from meshpacs.common.structs import replace
from meshpacs.dataset.part10 import read_file_meta
from meshpacs.node.core.config_file import parse_config
from meshpacs.node.core.home import Home
from meshpacs.node.core.stored_identity import read_stored_identity
from testbed.images import Study, slices
from tests.campaigns.campaign import Outcome

Roots = Mapping[str, str]
"""Content roots (PROTOCOL 9.1) by SOP Instance UID, in hexadecimal."""


@dataclass(frozen=True, slots=True)
class StudyFiles:
    """A generated study, written to a folder."""

    uid: str
    folder: Path
    roots: Roots
    sop_uids: Mapping[str, str]
    """SOP Instance UIDs by file name."""
    size_bytes: int

    def instance(self, name: str) -> Roots:
        """The instance in one file."""
        return {self.sop_uids[name]: self.roots[self.sop_uids[name]]}


def write_study(number: int, parent: Path, images: Mapping[int, int], seed: int) -> StudyFiles:
    """Write a study to a new folder. `images` maps the width of images to their number."""
    study, folder = Study(number), parent / f"study-{number}"
    folder.mkdir(parents=True)
    roots: dict[str, str] = {}
    sop_uids: dict[str, str] = {}
    size = 0
    for side, count in images.items():
        for content in slices(study, count, side=side, seed=seed, first=len(roots) + 1):
            name = f"{len(roots):04}.dcm"
            (folder / name).write_bytes(content)
            sop_uids[name], root = identify(content)
            roots[sop_uids[name]] = root
            size += len(content)
    return StudyFiles(study.uid, folder, roots, sop_uids, size)


def identify(file: bytes) -> tuple[str, str]:
    """The SOP Instance UID and the content root of a DICOM file."""
    preface = read_file_meta(file, whole=True)
    assert preface is not None
    digests = LeafDigests()
    digests.update(memoryview(file)[preface.offset :])
    return preface.media_uid, digests.finish()[1].hex()


@dataclass(slots=True)
class Acknowledged:
    """Everything that one node has acknowledged up to a moment."""

    node: str = ""
    """The node's ID; empty until `init` or `join` has reported success."""
    boot: int = 0
    members: set[str] = field(default_factory=set)
    revoked: set[str] = field(default_factory=set)
    revoking: set[str] = field(default_factory=set)
    """Members whose revocation has begun, so that both results are right."""
    instances: dict[str, Roots] = field(default_factory=dict)
    """By Study Instance UID."""
    deleted: set[str] = field(default_factory=set)
    """Study Instance UIDs."""
    deleting: set[str] = field(default_factory=set)
    """Studies whose deletion has begun, so that they are there whole or not at all."""
    sent: dict[str, Roots] = field(default_factory=dict)
    """By Study Instance UID, all that the node may have, acknowledged or not."""
    partial: set[str] = field(default_factory=set)
    """Studies that the node has reported as incomplete."""

    def copy(self) -> "Acknowledged":
        """The state of this moment. `revoking`, `sent` and `partial` only grow, and are shared."""
        return replace(
            self,
            members=set(self.members),
            revoked=set(self.revoked),
            instances=dict(self.instances),
            deleted=set(self.deleted),
            deleting=set(self.deleting),
        )

    def add_instances(self, study_uid: str, roots: Roots) -> None:
        """The node has acknowledged these instances."""
        self.instances[study_uid] = {**self.instances.get(study_uid, {}), **roots}

    def delete(self, study_uid: str) -> None:
        """The node has acknowledged the deletion of a study."""
        self.instances.pop(study_uid, None)
        self.deleted.add(study_uid)

    def revoke(self, node: str) -> None:
        """The node has acknowledged a revocation."""
        self.members.discard(node)
        self.revoked.add(node)

    def check_home(self, home: Home, outcome: Outcome, name: str) -> None:
        """Open a home as a start does, which repairs it, and check everything in it."""

        def check(condition: object, failure: str) -> None:
            outcome.check(condition, f"{name}: {failure}")

        if not home.has_node:
            check(not self.node, "the node's home is gone")
            return
        try:
            stored = read_stored_identity(home)
            with home.lock():
                if stored.torn:
                    outcome.counts["roster's log: torn tail cut off"] += 1
                node = stored.identity.node.hex()
                check(node == self.node or not self.node, f"the ID was {self.node} and is {node}")
                state = stored.roster.state
                members = {member.hex() for member in stored.roster.members()}
                revoked = {member.hex() for member in state.revoked}
                lost = self.members - members - self.revoking
                check(not lost, f"lost the members {sorted(lost)}")
                check(self.revoked <= revoked, f"lost revocations: {self.revoked - revoked}")
                check(not state.suspended, "suspended a member")
                parse_config(home.config.read_text("utf-8"), str(home.config))
                check(len(home.admin_token()) > 20, "the admin token is cut off")
                boot = home.next_boot(0)
                check(boot > self.boot, f"boot {boot} follows {self.boot}")
                with Archive.open(home.archive) as archive:
                    for sentence in archive.repaired.sentences:
                        kind = " ".join(word for word in sentence.split() if not word.isdigit())
                        outcome.counts[f"start reported: {kind}"] += 1
                    self.check_archive(archive, outcome, name)
                with Archive.open(home.archive) as archive:
                    check(not archive.repaired.sentences, "a second start repairs again")
        except MeshError as error:
            check(False, error.what)

    def check_archive(self, archive: Archive, outcome: Outcome, name: str) -> None:
        """Read each instance and compare it. An archive may have more, but only what was sent."""

        def check(condition: object, failure: str) -> None:
            outcome.check(condition, f"{name}: {failure}")

        partial = set(archive.partial_studies())
        for study_uid, sent in self.sent.items():
            entries = {entry.sop_uid: entry for entry in archive.study_entries(study_uid)}
            is_gone = study_uid in self.deleting and not entries
            acknowledged = {} if is_gone else self.instances.get(study_uid, {})
            is_back = study_uid in self.deleted and entries
            check(not is_back, f"study {study_uid} is there again after its deletion")
            for sop_uid in acknowledged.keys() - entries.keys():
                check(False, f"lost {sop_uid}, which was acknowledged")
            for sop_uid, entry in entries.items():
                check(sent.get(sop_uid) == entry.root.hex(), f"{sop_uid} is not as it was sent")
                try:
                    size = sum(
                        len(Contents(archive).read_leaf(entry.root, index, entry.transfer_syntax))
                        for index in range(leaf_count(entry.size_bytes))
                    )
                except Damaged as error:
                    check(sop_uid not in acknowledged, f"{sop_uid} is damaged: {error.what}")
                    outcome.counts["damaged instances that were not acknowledged"] += 1
                else:
                    check(size == entry.size_bytes, f"{sop_uid} has {size} bytes")
                    outcome.counts["instances read back byte for byte"] += sop_uid in acknowledged
            check(
                study_uid not in partial or study_uid in self.partial,
                f"study {study_uid} is marked as incomplete, which was never reported",
            )
        check(not archive.versions.conflicts(), "an unexplained conflict")
        check(not archive.losses(), "instances are counted as lost")
