"""Own and received manifests, and the cache for decoded ones."""

from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from meshpacs.archive.archive import Archive
from meshpacs.common.errors import PeerFault
from meshpacs.common.ids import Digest
from meshpacs.common.instances import InstanceEntry
from meshpacs.mesh.fetching import manifest_reader
from meshpacs.mesh.fetching.manifest import (
    MANIFEST_CONTEXT,
    Manifest,
    SignedManifest,
    StudyManifests,
    digest,
    draft,
    read_body,
    read_signed,
    write_body,
    write_signed,
)
from meshpacs.mesh.fetching.manifest_store import ManifestStore
from meshpacs.mesh.membership.authentication import RosterCrypto
from meshpacs.mesh.membership.founder_chains import Revoke
from meshpacs.mesh.signed_notes.study_notes import Erasure
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.mesh.membership.sample_mesh import Mesh, identity, mesh_of


def entry(number: int, content: int = 0) -> InstanceEntry:
    root = Digest(bytes([number, content]) * 16)
    return InstanceEntry(f"1.2.{number}", "1.2.3", "1.9", "CT", "1.2.840.10008.1.2.1", 100, root)


@dataclass
class SampleArchive:
    """An archive that has only entries and manifests."""

    own: tuple[InstanceEntry, ...] = ()
    fetched: tuple[InstanceEntry, ...] = ()
    kept: dict[bytes, tuple[int, bytes]] = field(default_factory=dict)
    writes: int = 0
    since: tuple[InstanceEntry, ...] = ()
    """What came in after an erasure."""

    def own_entries(self, study_uid, since_us=0, erased_version=0) -> tuple[InstanceEntry, ...]:
        if since_us:
            return self.since
        return self.own if study_uid == STUDY else ()

    def study_entries(self, study_uid: str) -> tuple[InstanceEntry, ...]:
        return tuple(sorted({*self.own, *self.fetched})) if study_uid == STUDY else ()

    def program_results(self, entries):
        return ()

    @property
    def manifests(self):
        return self

    def of(self, study_uid: str) -> dict[bytes, tuple[int, bytes]]:
        return dict(self.kept) if study_uid == STUDY else {}

    def keep(
        self, study_uid: str, origin: bytes, version: int, signed: bytes, *, again=False
    ) -> bool:
        stored, _ = self.kept.get(origin, (0, b""))
        if stored > version or (stored == version and not again):
            return False
        self.writes += 1
        self.kept[origin] = version, signed
        return True


class Node:
    """A member with a manifest store."""

    def __init__(self, name: str, mesh: Mesh, *own: InstanceEntry) -> None:
        self.identity = identity(name)
        self.node = self.identity.node
        self.roster = mesh.copy()
        self.crypto = RosterCrypto(self.identity, self.roster)
        self.archive = SampleArchive(own)
        self.store = ManifestStore(self.node, self.archive, self.crypto, self.roster.head)

    def known(self) -> StudyManifests:
        return self.store.known(STUDY)

    def manifests(self) -> tuple[Manifest, ...]:
        return tuple(read_body(read_signed(each).manifest) for each in self.known().signed)

    def sign(self, manifest: Manifest) -> bytes:
        body = write_body(manifest)
        return write_signed(SignedManifest(body, self.crypto.sign(MANIFEST_CONTEXT, body)))

    def answer_of(self, other: "Node"):
        known = other.known()
        return known, self.store.check(STUDY, known, other.node)

    def take(self, other: "Node") -> None:
        """Get manifests and instances of another node, as a fetch does."""
        known, checked = self.answer_of(other)
        self.store.keep(STUDY, [known.signed], coming=checked.held)
        self.archive.fetched = tuple(sorted({*self.archive.fetched, *checked.held}))


@pytest.fixture
def mesh() -> Mesh:
    return mesh_of("bert", "carl")


@pytest.fixture
def member(mesh: Mesh) -> Callable[..., Node]:
    return lambda name, *own: Node(name, mesh, *own)


Member = Callable[..., Node]


def test_a_new_version_is_signed_on_request_if_there_are_new_instances(
    member: Member,
) -> None:
    anna = member("anna")
    assert anna.known() == StudyManifests((), b"")
    anna.archive.own = (entry(2), entry(1))
    (first,) = anna.manifests()
    assert (first.version, first.entries) == (1, (entry(1), entry(2)))
    assert first.roster_head == anna.roster.head()
    assert anna.manifests() == (first,)
    assert anna.archive.writes == 1
    former = digest(read_signed(anna.known().signed[0]).manifest)
    anna.archive.own = (entry(1), entry(2), entry(3))
    (second,) = anna.manifests()
    assert (second.version, second.previous) == (2, former)


def test_lost_instances_stay_in_the_manifest_but_not_in_held(member: Member) -> None:
    anna = member("anna", entry(1), entry(2))
    (first,) = anna.manifests()
    anna.archive.own = (entry(2),)
    known = anna.known()
    assert anna.manifests() == (first,)
    assert known.held == bytes([0b10])
    anna.archive.own = (entry(1, content=1), entry(2))
    (second,) = anna.manifests()
    assert second.entries == (entry(1, content=1), entry(2))


def test_withdrawn_instances_are_not_in_the_next_version(member: Member) -> None:
    anna = member("anna", entry(1), entry(2))
    anna.known()
    former = anna.archive.kept[anna.node]

    def remove(newest: tuple[int, bytes] | None) -> str:
        assert newest is not None
        assert anna.archive.kept[anna.node] == former  # keeping it is the remover's
        anna.archive.own = ()
        anna.archive.kept[anna.node] = newest
        return "done"

    assert anna.store.own.withdraw(STUDY, [entry(1)], remove) == "done"
    (second,) = anna.manifests()
    assert (second.version, second.entries) == (2, (entry(2),))
    told: list[object] = []
    anna.store.own.withdraw(STUDY, [entry(1)], told.append)
    assert told == [None]
    bert = member("bert", entry(1))
    bert.store.own.withdraw(STUDY, [], told.append)
    assert bert.store.stored(STUDY)[0].entries == (entry(1),), "signed before its file is deleted"


def test_fetched_instances_are_not_in_the_own_manifest(member: Member) -> None:
    anna, bert, carl = member("anna", entry(1)), member("bert", entry(2)), member("carl")
    bert.take(anna)
    carl.take(bert)
    assert [m.origin for m in carl.manifests()] == sorted((anna.node, bert.node))
    assert {e for m in carl.manifests() for e in m.entries} == {entry(1), entry(2)}


def test_fetched_instances_whose_manifests_are_lost_everywhere_are_listed_once(
    member: Member,
) -> None:
    anna, bert, carl = member("anna", entry(1)), member("bert", entry(2)), member("carl")
    bert.take(anna)
    bert.store.own.list_held(STUDY)
    assert {m.origin: m.entries for m in bert.manifests()}[bert.node] == (entry(2),)
    bert.archive.kept.clear()
    for _ in range(2):
        bert.store.own.list_held(STUDY)
        (own,) = bert.manifests()
        assert (own.origin, own.entries) == (bert.node, (entry(1), entry(2)))
    carl.take(bert)
    assert carl.archive.fetched == (entry(1), entry(2))


def test_held_has_only_instances_in_the_archive(member: Member) -> None:
    anna, bert = member("anna", *map(entry, range(20))), member("bert", entry(30))
    bert.take(anna)
    bert.archive.fetched = (entry(3), entry(17))
    checked = anna.store.check(STUDY, bert.known(), bert.node)
    assert sorted(checked.held) == sorted((entry(3), entry(17), entry(30)))
    assert len(checked.manifests) == 2
    everything = StudyManifests(bert.known().signed)
    assert len(anna.store.check(STUDY, everything, bert.node).held) == 21
    short = StudyManifests(bert.known().signed, b"\0")
    assert anna.store.check(STUDY, short, bert.node).held == ()


def test_a_forged_manifest_is_the_senders_fault(member: Member) -> None:
    anna, bert = member("anna", entry(1)), member("bert")
    forged = draft(anna.node, STUDY, [entry(9)], roster_head=anna.roster.head())
    with pytest.raises(PeerFault, match="never signed"):
        anna.store.check(STUDY, StudyManifests((bert.sign(forged),)), bert.node)


def test_a_manifest_of_another_study_is_a_peer_fault(member: Member) -> None:
    anna, bert = member("anna", entry(1)), member("bert")
    other = draft(anna.node, "9.9", [entry(1)], roster_head=anna.roster.head())
    with pytest.raises(PeerFault, match="another study"):
        bert.store.check(STUDY, StudyManifests((anna.sign(other),)), anna.node)


def test_an_invalid_manifest_is_a_peer_fault(member: Member) -> None:
    bert = member("bert")
    with pytest.raises(PeerFault):
        bert.store.check(STUDY, StudyManifests((b"garbage",)), bert.node)


def test_manifests_of_former_members_are_used(mesh: Mesh, member: Member) -> None:
    bert = member("bert", entry(1))
    known = bert.known()
    mesh.decide(Revoke(bert.node))
    anna = member("anna")
    assert bert.node not in anna.roster.members()
    checked = anna.store.check(STUDY, known, anna.node)
    assert checked.held == (entry(1),)
    assert checked.unknown_origins == 0


def test_manifests_of_unknown_nodes_are_ignored(member: Member) -> None:
    anna = member("anna")
    emil = Node("emil", mesh_of("bert", "carl"), entry(1))
    checked = anna.store.check(STUDY, emil.known(), anna.node)
    assert (checked.manifests, checked.unknown_origins) == ((), 1)
    assert anna.store.keep(STUDY, [emil.known().signed]) == ()
    assert anna.archive.kept == {}


def test_older_versions_do_not_replace_newer_ones(member: Member) -> None:
    anna, bert = member("anna", entry(1)), member("bert")
    old = anna.known()
    anna.archive.own = (entry(1), entry(2))
    bert.take(anna)
    assert bert.store.keep(STUDY, [old.signed]) == ()
    assert bert.archive.kept[anna.node][0] == 2


def test_of_a_forked_manifest_the_first_version_stays(member: Member) -> None:
    anna, twin, bert = member("anna", entry(1)), member("anna", entry(2)), member("bert")
    bert.take(anna)
    (fork,) = bert.store.keep(STUDY, [twin.known().signed])
    assert (fork.origin, fork.version) == (anna.node, 1)
    assert bert.manifests()[0].entries == (entry(1),)
    twin.archive.own = (entry(2), entry(3))
    twin.known()
    (fork,) = bert.store.keep(STUDY, [twin.known().signed])
    assert bert.manifests()[0].version == 2


def test_a_node_restored_from_a_backup_continues_its_newest_version(
    member: Member,
) -> None:
    anna, bert = member("anna", entry(1)), member("bert")
    anna.known()
    old = dict(anna.archive.kept)
    anna.archive.own = (entry(1), entry(2))
    bert.take(anna)
    anna.archive.kept, anna.archive.own = old, (entry(1),)
    assert anna.store.keep(STUDY, [bert.known().signed]) == ()
    (manifest,) = anna.manifests()
    assert (manifest.version, manifest.entries) == (2, (entry(1), entry(2)))
    assert anna.known().held == bytes([0b01])
    anna.archive.own = (entry(1), entry(3))
    (manifest,) = anna.manifests()
    assert (manifest.version, len(manifest.entries)) == (3, 3)
    assert bert.store.keep(STUDY, [anna.known().signed]) == ()


def test_a_restored_node_lists_again_what_others_have_of_its_newer_manifests(
    member: Member,
) -> None:
    anna, bert = member("anna", entry(1)), member("bert")
    anna.known()
    old = dict(anna.archive.kept)
    anna.archive.own = (entry(1), entry(2))
    bert.take(anna)  # version 2
    anna.archive.kept, anna.archive.own = old, (entry(1), entry(3))
    anna.known()  # another version 2
    anna.store.own.recover(STUDY, [anna.answer_of(bert)])
    (manifest,) = anna.manifests()
    assert (manifest.version, manifest.entries) == (3, (entry(1), entry(2), entry(3)))
    assert bert.store.keep(STUDY, [anna.known().signed]) == ()  # no fork
    writes = anna.archive.writes
    anna.store.own.recover(STUDY, [anna.answer_of(bert)])
    assert anna.archive.writes == writes


def test_what_was_erased_is_not_listed_again_after_a_backup_was_restored(member: Member) -> None:
    anna, bert = member("anna", entry(1)), member("bert")
    anna.known()
    old = dict(anna.archive.kept)
    anna.store = ManifestStore(
        anna.node, anna.archive, anna.crypto, anna.roster.head, lambda *_: Erasure(9, at_s=1)
    )
    anna.archive.since = anna.archive.own = (entry(2),)  # the corrected instance
    bert.take(anna)
    anna.archive.kept, anna.archive.own, anna.archive.since = dict(old), (entry(1),), ()
    anna.store.own.recover(STUDY, [anna.answer_of(bert)])
    (manifest,) = anna.manifests()
    assert (manifest.version, manifest.entries) == (11, (entry(2),))
    anna.archive.kept = old
    told: list[tuple[int, bytes] | None] = []
    anna.store.own.withdraw(STUDY, [], told.append)
    assert told[0]
    assert read_body(read_signed(told[0][1]).manifest).entries == ()


def test_a_withdrawn_manifest_at_a_holder_makes_its_origin_sign_nothing(member: Member) -> None:
    anna, bert = member("anna", entry(1)), member("bert")
    bert.take(anna)
    anna.archive = SampleArchive()  # a new disk
    anna.store = ManifestStore(
        anna.node, anna.archive, anna.crypto, anna.roster.head, lambda *_: Erasure(1, at_s=1)
    )
    anna.store.own.recover(STUDY, [anna.answer_of(bert)])
    assert anna.archive.kept == {}


def test_decoded_manifests_are_cached(member: Member, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(manifest_reader, "CACHED_ENTRIES", 4)
    anna = member("anna", entry(1), entry(2))
    bert = member("bert", entry(3), entry(4))
    for _ in range(2):
        carl = member("carl")
        carl.take(anna)
        carl.take(bert)
        assert len(carl.manifests()) == 2
        assert len(carl.store._reader._cache) == 1


def test_manifests_with_a_real_archive(tmp_path: Path, mesh: Mesh) -> None:
    anna = identity("anna")
    roster = mesh.copy()
    with Archive.open(tmp_path) as archive:
        store = ManifestStore(anna.node, archive, RosterCrypto(anna, roster), roster.head)
        with archive.write_instance() as arrival:
            arrival.write(instance(1))
            arrival.commit()
        (manifest,) = store.kept(STUDY)
        assert manifest.entries == archive.own_entries(STUDY)
        assert store.known(STUDY).held == b"\1"
