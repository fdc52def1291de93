"""A person sees the studies of all clinics as they come in, and who is missing."""

import sqlite3
from contextlib import closing
from datetime import date
from unittest.mock import AsyncMock

import pytest

from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import PATIENT_NAME
from meshpacs.node.corrections.patient_corrections import typed_values
from meshpacs.node.search import sorted_page
from meshpacs.node.search.finder import ask_everyone
from meshpacs.node.search.study_search import find_text, search_all_clinics, search_own_archive
from meshpacs.operation.health.views import PeerState
from meshpacs.query.order import COLUMNS, position_of
from meshpacs.query.query import Order, Status
from meshpacs.query.typed_search import read_search
from tests.dataset import small_files
from tests.mesh.fetching.fetch_nodes import instance
from tests.node.whole_nodes import ALL_STUDIES, local_mesh, study, uids, wait_for_state
from tests.upgrades.old_homes import INDEX_OF_0_2_0
from tests.waiting import until

SEARCH = read_search("Anna Muster", (), date(2026, 12, 23))


def _uids(found):
    return {match.record[0x0020_000D][0]: len(match.holders) for match in found.matches}


async def test_studies_of_all_clinics_are_found_and_missing_clinics_are_named(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        west = await mesh.member("West", through=nord)
        shared = study(1)
        other_image = instance(2, study="1.2.826.0.1.1")
        await nord.take_in(tmp_path / "a", {"1": shared})
        await west.take_in(tmp_path / "b", {"1": shared, "2": other_image, "3": study(2)})
        search = await nord.service.id_searches.by_text(SEARCH)
        own = await search_own_archive(nord.service.finder, search)
        assert _uids(own) == {"1.2.826.0.1.1": 1}

        shown = []

        async def show(found):
            shown.append(found)

        await search_all_clinics(nord.service.finder, search, show)
        assert _uids(shown[-1]) == {"1.2.826.0.1.1": 2, "1.2.826.0.1.2": 1}
        assert (shown[-1].ended, shown[-1].asked, shown[-1].missing) == (True, 2, ())
        both = next(match for match in shown[-1].matches if len(match.holders) == 2)
        assert (both.record[0x0020_1208], both.partial) == (("2",), (nord.context.node,))

        gone = west.context.node
        await west.stop()
        await search_all_clinics(nord.service.finder, search, show)
        assert _uids(shown[-1]) == {"1.2.826.0.1.1": 1}
        assert [(m.node, m.status) for m in shown[-1].missing] == [(gone, Status.UNREACHABLE)]


def _file(number):
    """Studies with many equal and missing values. Each third is of an Anna."""
    return small_files.instance(
        f"1.{number}.1.1", study=f"1.{number}", series=f"1.{number}.1", PatientID=f"P{number}",
        PatientName=("Muster^Anna", "Muster^Hanna", "Adler^Johanna")[number % 3],
        StudyDate=f"202401{number // 2:02}" if number > 1 else "", AccessionNumber=f"A{number}",
        StudyDescription=("CT cHead", "")[number % 2], ReferringPhysicianName="AB"[number // 20],
    )  # fmt: skip


@pytest.fixture
async def clinics(tmp_path):
    """Two clinics with 24 studies, of which both have six."""
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        west = await mesh.member("West", through=nord)
        await nord.take_in(tmp_path / "a", {str(n): _file(n) for n in range(24) if n % 4 < 2})
        await west.take_in(tmp_path / "b", {str(n): _file(n) for n in range(24) if n % 4})
        yield nord, west


async def _pages(node, order, text="", **words):
    pages, typed = [], read_search(text, (), date(2026, 12, 23), **words)
    search = await node.service.id_searches.by_text(typed)

    async def show(found):
        pages.extend([found] * found.ended)

    while not pages or (order := replace(order, after=pages[-1].next)).after:
        await search_all_clinics(node.service.finder, search, show, order)
    return pages


def _listed(pages):
    return [match for page in pages for match in page.matches]


@pytest.mark.expensive
async def test_pages_list_each_study_once_in_each_order(clinics):
    nord, _ = clinics
    for order in (Order(column, down, count=5) for column in COLUMNS for down in (False, True)):
        pages = await _pages(nord, order)
        assert [len(page.matches) for page in pages] == [5, 5, 5, 5, 4]
        positions = [position_of(match.record, order) for match in _listed(pages)]
        assert positions == sorted(set(positions), reverse=order.descending)
        assert sum(len(match.holders) for match in _listed(pages)) == 30
        assert not any(page.missing for page in pages)


async def test_pages_are_full_although_members_send_studies_that_the_text_leaves_out(clinics):
    nord, _ = clinics
    order = Order("date", descending=True, count=3)
    assert [len(page.matches) for page in await _pages(nord, order, "anna")] == [3, 3, 2]
    found = _listed(await _pages(nord, order, description="chéad ct", referrer="b"))
    assert [match.record[0x0020_000D] for match in found] == [("1.22",), ("1.20",)]
    search = await nord.service.id_searches.by_text(read_search("anna P3", (), date(2026, 12, 23)))
    result = await find_text(
        nord.service.finder, search, ALL_STUDIES, None, local_only=False, budget_us=None
    )
    assert (uids(result), result.complete) == (["1.3"], True)


@pytest.mark.expensive
async def test_the_list_follows_updates_corrections_restrictions_and_deletions(clinics):
    nord, west = clinics
    await west.stop()
    with closing(sqlite3.connect(west.home.archive / "index.sqlite")) as con:
        con.executescript(INDEX_OF_0_2_0)
    await west.start()
    await wait_for_state(nord, "West", PeerState.LINKED)
    new = typed_values("Aal, Otto", None, None, None)
    await west.service.patient_corrections.correct("1.2", "", new, confirmed=True)
    await west.service.restrictions.restrict("P6")
    await nord.service.deletion.delete("1.4", even_if_last=True, confirmed=True)
    pages = await _pages(nord, Order("patient", descending=False))
    listed = [match.record[0x0020_000D][0] for match in _listed(pages)]
    assert (listed[0], len(listed), {"1.4", "1.6"} & {*listed}) == ("1.2", 22, set())


async def _restrict_own(nord, west, monkeypatch):
    """Restrict the studies that only Nord has; return them, and the positions that West gets."""
    for number in range(0, 24, 4):
        await nord.service.restrictions.restrict(f"P{number}")
    search, heard = west.context.archive.search, set()

    def noting(query, *more):
        heard.update(query.order.after or () if query.order else ())
        return search(query, *more)

    monkeypatch.setattr(west.context.archive, "search", noting)
    return {f"1.{number}" for number in range(0, 24, 4)}, heard


@pytest.mark.expensive
@pytest.mark.parametrize("descending", [False, True])
async def test_pages_after_withheld_studies_are_whole(clinics, monkeypatch, descending):
    withheld, heard = await _restrict_own(*clinics, monkeypatch)
    monkeypatch.setattr(sorted_page, "MAX_COUNT", 5)
    order = Order("patient", descending, count=1)
    pages = await _pages(clinics[0], order)
    assert _listed(pages) == _listed(await _pages(clinics[0], replace(order, count=30)))
    assert not any(page.missing for page in pages)
    assert heard
    assert not heard & withheld


@pytest.mark.expensive
async def test_a_member_that_does_not_reach_the_page_is_named(clinics, monkeypatch):
    nord, west = clinics
    await _restrict_own(nord, west, monkeypatch)
    order = Order("date", descending=False)
    positions = [position_of(each.record, order) for each in _listed(await _pages(nord, order))]
    monkeypatch.setattr(sorted_page, "CATCH_UP_ROUNDS", 0)
    for passed, missing in (((), [west.context.node]), (positions, [])):
        show, later = AsyncMock(), replace(order, after=positions[20], count=2)
        everybody = await nord.service.id_searches.by_text(read_search("", (), date(2026, 12, 23)))
        await search_all_clinics(nord.service.finder, everybody, show, later, passed)
        assert [each.node for each in show.call_args.args[0].missing] == missing


@pytest.mark.expensive
async def test_no_way_of_asking_sends_a_withheld_position(clinics, monkeypatch):
    nord, west = clinics
    _, heard = await _restrict_own(nord, west, monkeypatch)
    query = replace(ALL_STUDIES, order=Order("date", False, ("20240110000000", "1.20")))
    await nord.find(query)
    rows, _ = await ask_everyone(nord.context, query)
    assert [row.studies[0].study_uid for row in rows[nord.context.node]] == ["1.21"]
    await west.service.restrictions.restrict("P6")
    await until(lambda: nord.service.erasures.is_restricted("1.6"))
    await nord.find(replace(query, order=Order("patient", False, ("muster", "1.6"))))
    assert not heard


@pytest.mark.parametrize("text", ["Quastelhuber Kathrin", "Kathrin 4711", "kathrin 1970"])
async def test_a_mended_name_lists_its_study_once_at_another_clinic(tmp_path, text):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        west = await mesh.member("West", through=nord)
        for n, given in enumerate(["Katrin", "Kathrin"]):
            sent = small_files.instance(
                f"1.{n}", series=f"3.{n}", PatientID="4711", PatientBirthDate="19700214",
                PatientName=f"Quastelhuber^{given}",
            )  # fmt: skip
            await west.take_in(tmp_path / given, {"1": sent})
        search = await nord.service.id_searches.by_text(read_search(text, (), date(2026, 12, 23)))
        result = await find_text(
            nord.service.finder, search, ALL_STUDIES, None, local_only=False, budget_us=None
        )
        for matches in (
            result.matches,
            _listed(await _pages(nord, Order("date", descending=True), text)),
        ):
            assert [match.record[PATIENT_NAME] for match in matches] == [("Quastelhuber^Kathrin",)]
