"""A version that its restored origin has forgotten counts for the instances that only it lists."""

import pytest

from meshpacs.archive.archive import Archive
from meshpacs.mesh.fetching.competing_manifests import read_stored, write_stored
from meshpacs.mesh.fetching.manifest import AddedSeries, read_signed
from meshpacs.mesh.fetching.manifest_store import ManifestStore
from meshpacs.mesh.signed_notes.study_notes import Erasure
from meshpacs.node.erasure.erasures import MANIFESTS_AHEAD
from tests.mesh.fetching.fetch_nodes import STUDY
from tests.mesh.fetching.test_manifest_store import Node, entry
from tests.mesh.membership.sample_mesh import mesh_of

RESULT = entry(7)._replace(series_uid="1.7")


@pytest.fixture
def nodes():
    mesh = mesh_of("bert", "carl")
    return [Node(name, mesh) for name in ("anna", "bert", "carl")]


def grow(node, *entries):
    for each in entries:
        node.archive.own += (each,)
        node.known()


def forget_all(node):
    node.archive.own, node.archive.kept = (), {}


def diverge(owner, holder):
    """The holder has instance 1 by a forgotten version, and 2 and 3 by the owner's present one."""
    grow(owner, entry(1))
    holder.take(owner)
    forget_all(owner)
    grow(owner, entry(2), entry(3))
    holder.take(owner)


def listed(manifests):
    return [int(each.sop_uid[-1]) for manifest in manifests for each in manifest.entries]


def learn(node, origin, erasure, hidden=()):
    def erased(_study, of):
        return erasure if of == origin.node else None

    node.store = ManifestStore(
        node.node,
        node.archive,
        node.crypto,
        node.roster.head,
        erased,
        lambda _: {each.root for each in hidden},
    )


def test_a_competing_version_is_passed_on_until_its_origin_has_joined_it(nodes):
    anna, bert, carl = nodes
    diverge(anna, bert)
    carl.take(bert)
    assert listed(carl.store.kept(STUDY)) == [1, 2, 3]
    anna.store.own.recover(STUDY, [anna.answer_of(carl)])
    carl.take(anna)
    assert carl.manifests() == anna.manifests()
    assert listed(carl.manifests()) == [1, 2, 3]


def test_a_former_version_does_not_count_for_an_instance_that_nobody_has(nodes):
    anna, bert, carl = nodes
    grow(anna, entry(1), entry(2))
    bert.store.keep(STUDY, [anna.known().signed])
    anna.archive.own = (entry(2),)
    anna.store.own.withdraw(
        STUDY, [entry(1)], lambda new: anna.archive.kept.update({anna.node: new})
    )
    assert listed(carl.store.kept_with(STUDY, map(carl.answer_of, (anna, bert)))) == [2]
    bert.take(anna)
    assert listed(bert.store.stored(STUDY)) == [2]


def test_an_erasure_that_arrives_after_the_next_version_withdraws_the_former(nodes):
    anna, bert, _ = nodes
    diverge(anna, bert)
    learn(bert, anna, Erasure(1, at_s=1))
    assert listed(bert.store.kept(STUDY)) == listed(bert.manifests()) == [2, 3]
    bert.archive.fetched = (entry(2), entry(3))
    bert.store.remove_erased_versions(STUDY)
    assert bert.archive.kept == anna.archive.kept


@pytest.mark.parametrize(("skipped", "is_updated"), [(MANIFESTS_AHEAD, True), (8, False)])
def test_erased_instances_are_not_fetched_with_their_replacements_while_the_note_is_late(
    nodes, skipped, is_updated
):
    anna, bert, carl = nodes
    carl.store._is_updated = lambda _: is_updated
    grow(anna, entry(1))
    bert.take(anna)
    learn(anna, anna, Erasure(1 + skipped, at_s=1))
    anna.archive.own = anna.archive.since = (entry(2),)
    bert.take(anna)
    assert listed(carl.store.kept_with(STUDY, [carl.answer_of(bert)])) == [2]


def test_a_competing_version_lists_no_instance_that_is_no_longer_here(nodes):
    anna, bert, _ = nodes
    diverge(anna, bert)
    bert.archive.fetched = (entry(2),)
    assert listed(bert.store.kept(STUDY)) == [2, 3]


def test_no_version_competes_for_an_instance_that_was_received_here(nodes):
    anna, bert, _ = nodes
    grow(anna, entry(1))
    bert.store.keep(STUDY, [anna.known().signed])
    forget_all(anna)
    grow(anna, entry(2), entry(3))
    bert.archive.own = (entry(1),)
    bert.take(anna)
    assert bert.archive.kept == anna.archive.kept


def test_a_competing_version_stays_while_its_instances_are_hidden(nodes):
    anna, bert, carl = nodes
    diverge(anna, bert)
    learn(bert, anna, Erasure(9, at_s=1), hidden=[entry(1)])
    bert.archive.fetched = ()
    grow(carl, entry(4))
    bert.take(carl)
    learn(bert, anna, None, hidden=[entry(1)])
    assert sorted(listed(bert.store.kept(STUDY))) == [1, 2, 3, 4]


def test_older_releases_read_the_newest_version_from_the_archive(nodes):
    anna, bert, _ = nodes
    diverge(anna, bert)
    _, stored = bert.archive.kept[anna.node]
    assert len(read_stored(stored)) == 2
    assert read_signed(stored) == read_signed(*anna.known().signed)


def test_unverified_versions_cannot_come_inside_a_received_manifest(nodes):
    anna, bert, _ = nodes
    grow(anna, entry(1))
    bert.store.keep(STUDY, [[write_stored(*anna.known().signed, [b"not signed"])]])
    assert bert.archive.kept == anna.archive.kept


def test_a_forgotten_addition_keeps_its_mark(nodes, tmp_path):
    anna, bert, carl = nodes
    mark = AddedSeries(RESULT.series_uid, ((carl.node, 1),))
    anna.store.own.mark(STUDY, [mark], hidden=[RESULT])
    grow(anna, RESULT)
    bert.take(anna)
    forget_all(anna)
    grow(anna, entry(2), entry(3))
    bert.take(anna)
    with Archive.open(tmp_path) as archive:
        store = ManifestStore(bert.node, archive, bert.crypto, bert.roster.head)
        store.keep(STUDY, [anna.known().signed])
        store.keep_stored(STUDY, [bert.archive.kept[anna.node][1]])
        assert archive.marks(STUDY, anna.node).added == {RESULT.series_uid}
        assert {*archive.listed_origins(STUDY)} == {anna.node, carl.node}
    anna.store.own.recover(STUDY, [anna.answer_of(bert)])
    assert [each.additions for each in anna.manifests()] == [(mark,)]


def test_a_fork_that_its_origin_has_joined_is_not_reported(nodes):
    anna, bert, carl = nodes
    for number, holder in enumerate((bert, carl), 1):
        forget_all(anna)
        grow(anna, entry(number))
        holder.take(anna)
    anna.store.own.recover(STUDY, [anna.answer_of(bert)])
    assert anna.store.keep(STUDY, [bert.known().signed, carl.known().signed]) == ()
