"""The drawing of the mesh has each link once, and names stay text."""

import pytest

from meshpacs.node.health.history_views import HopView, QueryPathView
from meshpacs.query.query import Status
from meshpacs.web.page.mesh.mesh_drawing import MOST_DRAWN, Clinic, draw
from meshpacs.web.page.texts import languages, texts_in
from meshpacs.web.users import UserRole
from tests.node.health.test_overlay import overlay
from tests.node.whole_nodes import local_mesh
from tests.web.page.browser import Browser


def _clinic(name, **more):
    return Clinic(name.encode(), name, "on", "", (), **more)


def _lines(drawing):
    return [(line.start.label + line.end.label, line.kind) for line in drawing.lines]


def test_the_links_of_all_clinics_are_drawn():
    clinics = [_clinic("A"), _clinic("B", rates="1 MB/s in"), _clinic("C", relays=("gone", "B"))]
    drawing = draw([*clinics, _clinic("D")], overlay(A="B", B="AD", C="D", D="B"))
    assert _lines(drawing) == [
        ("AB", "direct"), ("BD", "direct"), ("CD", "one_sided"), ("BC", "relayed"), ("AB", "busy"),
    ]  # fmt: skip


def test_the_path_of_a_query_lies_over_all_links():
    hops = (
        HopView(b"B", "B", Status.ANSWERED, 1, 0, b"A", (b"A", b"C")),
        HopView(b"C", "C", Status.ANSWERED, 2, 0, b"B", (b"B", b"unknown")),
    )
    drawing = draw([*map(_clinic, "ABC")], QueryPathView(0, True, hops))
    assert _lines(drawing) == [
        ("AB", "unused"), ("BC", "unused"), ("AB", "query hop-1"), ("BC", "query hop-2"),
    ]  # fmt: skip


@pytest.mark.parametrize("count", [1, MOST_DRAWN + 1])
def test_one_clinic_and_very_many_are_not_drawn(count):
    assert draw([_clinic(str(number)) for number in range(count)], overlay()) is None


def test_each_answer_has_its_text_and_an_event_may_lack_values():
    for texts in map(texts_in, languages()):
        assert all(texts(f"mesh.status_{status}") for status in Status)
    assert texts_in("en").event("member_back", {}, "eva") == "? is reachable again. (eva)"


@pytest.mark.expensive
@pytest.mark.parametrize("role", UserRole)
async def test_each_role_sends_a_test_query_and_only_administrators_can_remove(tmp_path, role):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await mesh.member("<i>Sued&", nord)
        browser = Browser(nord.service, tmp_path, role)
        assert (await browser.post("/mesh/test")).status == 401
        await browser.sign_in()
        shown = (await browser.get("/mesh")).body.decode()
        tested = (await browser.post("/mesh/test")).body.decode()
        assert '<line class="direct"' in shown
        assert "query hop-1" in tested
        for page in (shown, tested):
            assert "&lt;i&gt;Sued&amp;" in page
            assert "<i>Sued" not in page
        assert ("/mesh/revoke?node=" in shown) == (role is UserRole.ADMINISTRATOR)
