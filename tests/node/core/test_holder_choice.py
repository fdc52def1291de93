"""A separate practice chooses its holders by name, and is reminded until it has."""

import pytest
import trio

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import NodeId
from meshpacs.node.core.holder_choice import read_holders
from tests.node.replication.copy_counts import COPYING
from tests.node.whole_nodes import local_mesh, study
from tests.waiting import until

UID = "1.2.826.0.1.1"
A, B, C, D = (NodeId(bytes([each]) * 32) for each in (0xAA, 0xBB, 0xCC, 0xDD))
CLINICS = {A: "Süd", B: "Meier, Schulz", C: "Hub", D: "hub"}


@pytest.mark.parametrize(
    ("typed", "nodes"),
    [([" SÜD "], [A]), (["meier, schulz,süd"], [A, B]), (["CCCCCCCC", D.hex()], [C, D])],
)
def test_names_and_ids_become_whole_ids(typed, nodes):
    assert read_holders(typed, CLINICS, 2) == tuple(node.hex() for node in nodes)


def test_a_star_allows_all():
    assert read_holders(["*"], CLINICS, 2) == ("*",)


@pytest.mark.parametrize(
    ("typed", "least", "error"),
    [("Sud", 2, "any other"), ("Süd,*", 2, "any other"), ("Hub", 2, "more than one"),
     ("", 2, "too few"), ("Süd,süd", 3, "too few")],
)  # fmt: skip
def test_an_unclear_choice_or_one_without_enough_copies_is_refused(typed, least, error):
    with pytest.raises(LocalFault, match=error):
        read_holders([typed], CLINICS, least)


async def problems(node):
    report = await node.service.health.report()
    return [each for each in report.troubles if "no backup" not in each.what]


@pytest.mark.parametrize(
    "change", [{"readers_browse": ("*",)}, {"copies_least": 1}, {"copies_members": ("Sued",)}]
)
async def test_only_a_separate_practice_that_wants_copies_is_asked(tmp_path, change):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord = await mesh.founder(**COPYING | {"readers_browse": ()} | change)
        await mesh.member("Sued", nord, **COPYING)
        assert await problems(nord) == []


@pytest.mark.expensive
@pytest.mark.timeout(600)
@pytest.mark.parametrize("written", [(), ("*",)])
async def test_no_copy_is_made_until_the_one_problem_is_fixed(tmp_path, written):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord = await mesh.founder(**COPYING, readers_browse=())
        await nord.service.change_settings({"copies.members": written})
        await nord.take_in(tmp_path / "files", {"a.dcm": study(1)})
        assert await problems(nord) == [], "there is nobody to choose"
        sued = await mesh.member("Sued", nord, **COPYING)
        await trio.sleep(600)
        (problem,) = await problems(nord)
        assert problem.mend.startswith("Choose from Sued: `meshpacs config set copies.members=")
        assert not sued.context.archive.manifests.of(UID)

        await nord.service.change_settings({"copies.members": ("Sued",)})
        await until(lambda: sued.context.archive.manifests.of(UID), 3600)
        assert await problems(nord) == []


@pytest.mark.parametrize(
    ("settings", "non_partners"),
    [
        ({}, []),
        ({"copies.members": ("Sued",)}, []),
        ({"readers.blocked": ("West",)}, ["West"]),
        ({"readers.browse": ()}, ["Sued", "West"]),
        ({"readers.browse": ("West",)}, ["Sued"]),
        ({"readers.browse": (), "copies.members": ("Sued",)}, ["West"]),
        ({"readers.browse": (), "copies.members": ("Sued",), "copies.least": 1}, ["Sued", "West"]),
    ],
)
async def test_non_partners_follow_from_the_lists(tmp_path, settings, non_partners):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord = await mesh.founder()
        for name in ("Sued", "West"):
            await mesh.member(name, nord)
        await nord.service.change_settings({"copies.least": 2} | settings)
        assert sorted(map(nord.context.name_of, nord.context.non_partners())) == non_partners
