"""A separate practice chooses its holders by name, and is reminded until it has."""

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import NodeId
from meshpacs.node.core.holder_choice import read_holders
from tests.node.whole_nodes import local_mesh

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
    [("Sud", 2, "No other"), ("Süd,*", 2, "No other"), ("Hub", 2, "Several"),
     ("", 2, "too few"), ("Süd,süd", 3, "too few")],
)  # fmt: skip
def test_an_unclear_choice_or_one_without_enough_copies_is_refused(typed, least, error):
    with pytest.raises(LocalFault, match=error):
        read_holders([typed], CLINICS, least)


@pytest.mark.parametrize(
    "change", [{}, {"readers_browse": ("*",)}, {"copies_least": 1}, {"copies_members": ("Hub",)}]
)
async def test_only_a_separate_practice_that_allows_all_holders_gets_a_note(tmp_path, change):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(**{"readers_browse": (), "copies_least": 2} | change)
        report = await nord.service.health.report()
    assert any("even a future one" in each.what for each in report.notes) == (not change)
    assert not any("even a future one" in each.what for each in report.troubles)
