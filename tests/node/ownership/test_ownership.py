"""Every question about a study's owners, in Python and in SQL, for every kind of study.

North answers. The other clinics are South, and West, which has retired and handed over to North.
"""

import pytest

from meshpacs.archive.index.search import OWN_OF_STUDY
from meshpacs.common.errors import MeshError
from tests.campaigns.lifecycle.hosts import with_threads
from tests.mesh.fetching.fetch_nodes import instance
from tests.node.stored_files import store
from tests.node.whole_nodes import local_mesh
from tests.waiting import until

pytestmark = pytest.mark.expensive

CASES = {
    "new": "North has received it, and has not signed a manifest yet",
    "own": "North has received it, and has signed",
    "pdf": "like `new`, but it has no images",
    "copy": "South has received it, and North has fetched it",
    "joint": "both have received images, and North has fetched South's",
    "joined": "North has fetched it, and has then received an image that it has not signed for",
    "added": "North has fetched it, and has then received a capture",
    "handed": "West has received it, and North has fetched it",
    "w_added": "West has received it, and North has only South's manifest of a capture",
    "s_gone": "like `joint`, and South has erased its part",
    "n_gone": "like `joint`, and North has erased its part",
    "lost": "like `own`, and its only file is gone",
    "lost_new": "like `new`, and its only file is gone",
    "none": "nobody has it",
}
UIDS = {case: f"1.2.3.{number}" for number, case in enumerate(CASES, 1)}

# Clinics are given by their initials. `x` is yes, and `-` is no or nobody.
ANSWERS = """
                 new own pdf copy joint joined added handed w_added s_gone n_gone lost lost_new none
origins          N   N   N   S    NS    NS     S     W      W       N      S      N    -        -
known_origins    N   N   N   S    NS    NS     S     W      W       NS     NS     N    -        -
listed_origins   -   N   -   S    NS    S      S     W      W       NS     NS     N    -        -
remaining_owners N   N   N   S    NS    NS     S     N      N       N      S      N    -        -
known_owners     N   N   N   S    NS    NS     S     N      N       NS     NS     N    -        -
count_by_owner   N   N   N   S    NS    NS     S     N      N       NS     NS     N    -        -
listed_owners    -   N   -   S    NS    S      S     N      N       NS     NS     N    -        -
ever_owned_by    -   N   -   S    NS    S      S     NW     NW      NS     NS     N    -        -
others           -   -   -   S    S     S      S     -      -       -      S      -    -        -
withdrawing      -   -   -   -    -     -      -     -      -       S      -      -    -        -
added_to         -   -   -   -    -     -      S     -      -       -      -      -    -        -
our_origins      N   N   N   -    N     N      -     W      W       N      -      N    N        -
our_instances    x   x   x   -    x     x      -     x      x       x      -      x    -        -
knows_owners     x   x   x   x    x     x      x     x      x       x      x      x    -        -
owns             x   x   x   -    x     x      -     x      x       x      -      x    -        -
owns_images      x   x   -   -    x     x      -     x      x       x      -      x    -        -
looks_after      x   x   x   -    x     x      x     x      x       x      -      x    -        -
is_owned         x   x   x   -    x     x      -     x      -       x      x      -    -        -
OWN_OF_STUDY     x   x   x   -    x     x      -     -      -       x      -      -    -        -
received_first   x   x   x   -    x     -      -     -      -       x      -      -    -        -
received         x   x   x   -    x     x      -     -      -       x      -      x    x        -
own_entries      x   x   x   -    x     x      x     -      -       x      -      -    -        -
owned_entries    x   x   x   -    x     x      -     -      -       x      -      -    -        -
"""


def image(case, series="1", **options):
    return instance(1, study=UIDS[case], series=series, **options)


async def add_capture(node, case):
    capture = image(case, "9", modality="OT", sop_class="1.2.840.10008.5.1.4.1.1.7")
    with with_threads():
        await store(node, "VIEWER", capture)


async def create_studies(north, south, west, folder):
    async def receive(node, *cases, **options):
        files = {case: image(case, **options) for case in cases}
        await node.take_in(folder / node.name / cases[0], files)

    archive, manifests = north.context.archive, north.service.manifest_store
    await receive(north, "lost", "lost_new")
    manifests.signed(UIDS["lost"])
    for file in archive.folder.glob("blobs/*/*.dcm"):
        file.unlink()
    for case in ("lost", "lost_new"):
        (entry,) = archive.study_entries(UIDS[case])
        with pytest.raises(MeshError):
            archive.verify(entry.root, entry.transfer_syntax)

    joint, copied = ("joint", "s_gone", "n_gone"), ("copy", "joined", "added")
    await receive(north, "new", "own", *joint)
    await receive(north, "pdf", modality="DOC", sop_class="1.2.840.10008.5.1.4.1.1.104.1")
    await receive(south, *joint, *copied, series="2")
    await receive(west, "handed", "w_added")
    manifests.signed(UIDS["own"])
    for case in (*joint, *copied, "handed"):
        await north.fetch(UIDS[case])
    await receive(north, "joined")
    await add_capture(north, "added")

    uid = UIDS["w_added"]
    await south.fetch(uid)
    await add_capture(south, "w_added")
    await north.fetch(uid)
    forget = "DELETE FROM manifests WHERE study_uid = ? AND origin = ?"
    archive._storage.index.execute(forget, uid, west.context.node)

    await south.service.erasures.erase(UIDS["s_gone"], "requested", confirmed=True)
    await north.service.erasures.erase(UIDS["n_gone"], "requested", confirmed=True)
    await until(lambda: len(archive.study_entries(UIDS["s_gone"])) == 1)
    await north.service.departures.retire("West", confirmed=True)
    await north.service.handovers.offer("West", "North")
    await until(lambda: archive.visibility.issuers().predecessors)


def python_answers(north, uid):
    ownership, archive = north.service.ownership, north.context.archive
    indexed = [each for each in archive.patient_studies(["7"]) if each.study_uid == uid]
    return {
        "origins": {*ownership.origins(uid)},
        "known_origins": ownership.known_origins(uid),
        "listed_origins": {*ownership.listed_origins(uid)},
        "remaining_owners": ownership.remaining_owners(uid),
        "known_owners": ownership.known_owners(uid),
        "count_by_owner": {*ownership.count_by_owner([uid])},
        "listed_owners": {*ownership.listed_owners(uid)},
        "ever_owned_by": ownership.ever_owned_by(uid),
        "others": {origin for origin, _ in ownership.others(uid).versions},
        "withdrawing": {*ownership.withdrawing(uid)},
        "added_to": {ownership.added_to(uid)} - {None},
        "our_origins": {origin for each in indexed for origin in ownership.our_origins(uid, each)},
        "our_instances": bool(ownership.our_instances(uid)),
        "knows_owners": ownership.knows_owners(uid),
        "owns": ownership.owns(uid),
        "owns_images": ownership.owns_images(uid),
        "looks_after": ownership.looks_after(uid),
    }


def sql_answers(north, uid):
    archive, node = north.context.archive, north.context.node
    fetch_one = archive._storage.index.fetch_one
    query = (
        f"SELECT study, {archive.visibility.issuers().is_owned} FROM studies t WHERE study_uid = ?"
    )
    row, is_owned = fetch_one(query, uid) or (None, False)
    return {
        "is_owned": bool(is_owned),
        "OWN_OF_STUDY": bool(fetch_one(OWN_OF_STUDY, row, node)),
        "received_first": archive.was_received_first(uid, node),
        "received": any(e.received for e in archive.patient_studies(["7"]) if e.study_uid == uid),
        "own_entries": bool(archive.own_entries(uid)),
        "owned_entries": bool(archive.owned_entries(uid)),
    }


def cell(answer, initials):
    if isinstance(answer, bool):
        return "x" if answer else "-"
    return "".join(sorted(initials[node] for node in answer)) or "-"


async def test_each_question_has_its_own_answer_for_each_kind_of_study(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north = await mesh.founder("North")
        south, west = await mesh.member("South", north), await mesh.member("West", north)
        initials = {each.context.node: each.name[0] for each in (north, south, west)}
        await create_studies(north, south, west, tmp_path / "files")
        found = {}
        for case, uid in UIDS.items():
            answers = python_answers(north, uid) | sql_answers(north, uid)
            found |= {(question, case): cell(each, initials) for question, each in answers.items()}
    cases, *rows = map(str.split, ANSWERS.strip().splitlines())
    assert found == {
        (question, case): answer
        for question, *row in rows
        for case, answer in zip(cases, row, strict=True)
    }
