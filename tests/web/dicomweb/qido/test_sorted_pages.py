"""Pages of studies come from sorted answers, and are the same as those of the whole list."""

from contextlib import asynccontextmanager

import pytest

from meshpacs.archive.index.search import Search
from meshpacs.common.cache import Cache
from meshpacs.common.structs import replace
from meshpacs.web.dicomweb.qido import mesh_search
from meshpacs.web.dicomweb.qido.mesh_search import READ_AHEAD_ONE_IN
from meshpacs.web.dicomweb.qido.page_cache import Bookmark
from tests.dataset.small_files import instance
from tests.node.whole_nodes import local_mesh
from tests.waiting import until
from tests.web.dicomweb.web_client import web_client

pytestmark = pytest.mark.expensive

STUDIES = 40

NAMES = "Müller^Anna", "Mueller^Hanna", "Adler^Johanna"


def day(number):
    """Up to six studies have the same date and time, and four have none."""
    return f"202401{number // 6 + 1:02}" if number > 3 else ""


def file(n):
    return instance(
        f"1.{n}.1.1", study=f"1.{n}", series=f"1.{n}.1", PatientID=f"P{n}", StudyDate=day(n),
        PatientName=NAMES[n % 3], Modality="CT" if n % 2 else "MR",
        StudyDescription="Head" if n % 5 else "HEAD",
    )  # fmt: skip


def expected(numbers):
    """The newest first, and studies of one time by their UIDs."""
    by_uid = sorted(numbers, key=str)
    return [f"1.{n}" for n in sorted(by_uid, key=day, reverse=True)]


@asynccontextmanager
async def three_clinics(folder):
    """A client at a clinic without studies. The other two have some studies in common."""
    async with local_mesh(folder) as mesh:
        empty = await mesh.founder()
        nodes = [await mesh.member(name, empty) for name in ("West", "Sued")]
        for node, has in zip(nodes, ({0, 1}, {1, 2, 3}), strict=True):
            files = {str(n): file(n) for n in range(STUDIES) if n % 4 in has}
            await node.take_in(folder / f"in-{len(has)}", files)
        async with web_client(empty.service, folder / "web") as web:
            web.node = empty.service
            yield web, nodes


async def page(web, parameters):
    response = await web.get(f"/studies?{parameters}", "application/dicom+json")
    uids = [match["0020000D"]["Value"][0] for match in response.json()]
    return uids, response.headers.get("Warning", "")


async def all_pages(web, parameters, limit):
    listed, warning = [], "additional results"
    while warning:
        assert "additional results" in warning
        assert "Missing" not in warning
        uids, warning = await page(web, f"{parameters}&limit={limit}&offset={len(listed)}")
        assert len(uids) == limit or not warning
        listed += uids
    return listed


FILTERS = {
    "": range(STUDIES),
    "ModalitiesInStudy=CT": range(1, STUDIES, 2),
    "StudyDescription=HEAD": range(0, STUDIES, 5),
    "StudyDate=20240102-20240104": range(6, 24),
    "PatientName=anna&fuzzymatching=true": range(0, STUDIES, 3),
}


@pytest.fixture
def sent(monkeypatch):
    """The number of rows of each search at any clinic."""
    counts, run = [], Search.run

    def counted(search):
        counts.append(len((found := run(search)).rows))
        return found

    monkeypatch.setattr(Search, "run", counted)
    return counts


async def test_pages_follow_each_other_with_any_filter_and_cost_their_rows(tmp_path, sent):
    async with three_clinics(tmp_path) as (web, _):
        for parameters, numbers in FILTERS.items():
            sent.clear()
            assert await all_pages(web, parameters, 4) == expected(numbers), parameters
            assert max(sent) == 4 or "fuzzy" in parameters
        assert (await page(web, "limit=3&offset=7"))[0] == expected(range(STUDIES))[7:10]


async def test_a_long_list_is_continued_in_growing_steps(tmp_path, sent):
    async with three_clinics(tmp_path) as (web, _):
        assert await all_pages(web, "", 1) == expected(range(STUDIES))
    assert 1 < max(sent) <= STUDIES // READ_AHEAD_ONE_IN


async def test_a_list_that_has_shrunk_repeats_nothing_past_its_end(tmp_path):
    numbers, key = range(0, STUDIES, 5), "StudyDescription=HEAD"
    async with three_clinics(tmp_path) as (web, (west, sued)):
        assert await all_pages(web, key, 2) == expected(numbers)
        for archive in (west.context.archive, sued.context.archive):
            for uid in expected(numbers)[:-2]:
                archive.hidden.hide(uid, uid, lambda *_: True)
        web.node.context.revision.advance()
        pages = [(await page(web, f"{key}&limit=2&offset={at}"))[0] for at in (0, 2, 4)]
    assert pages == [expected(numbers)[-2:], [], []]


async def test_a_bookmark_keeps_no_name(tmp_path, monkeypatch):
    added, add = [], Cache.add
    monkeypatch.setattr(Cache, "add", lambda _, *entry: (added.append(entry), add(_, *entry)))
    async with three_clinics(tmp_path) as (web, _):
        await page(web, "PatientName=Adler*&limit=2")
    (bookmark,) = (each for each in added if isinstance(each[1], Bookmark))
    assert "Adler" not in repr(bookmark)


async def test_members_that_cannot_sort_leave_no_gap(tmp_path, monkeypatch):
    async with three_clinics(tmp_path) as (web, (west, _)):
        search = west.context.archive.search
        monkeypatch.setattr(
            west.context.archive, "search", lambda q, w: search(replace(q, order=None), w)
        )
        for parameters, numbers in FILTERS.items():
            assert await all_pages(web, parameters, 3) == expected(numbers), parameters


async def test_a_later_page_repeats_nothing_and_names_a_clinic_that_has_left(tmp_path):
    async with three_clinics(tmp_path) as (web, (west, sued)):
        first, _ = await page(web, "limit=4")
        await sued.take_in(tmp_path / "new", {"1": file(99)})
        await west.stop()
        second, warning = await page(web, "limit=5&offset=4")
        assert first + second == expected([n for n in range(STUDIES) if n % 4 or n > 35])[:9]
        assert "additional results" in warning
        assert "Missing: West" in warning


async def test_no_query_continues_after_a_restricted_study(tmp_path, monkeypatch):
    async with three_clinics(tmp_path) as (_, (west, sued)):
        for number in (36, 37):
            await west.service.restrictions.restrict(f"P{number}")
        search, positions = sued.context.archive.search, set()

        def noting(query, withheld):
            positions.add(query.order and query.order.after and query.order.after[1])
            return search(query, withheld)

        monkeypatch.setattr(sued.context.archive, "search", noting)
        async with web_client(west.service, tmp_path / "west") as web:
            assert await all_pages(web, "StudyDate=20240106-", 1) == expected(range(30, STUDIES))
        assert not positions & {"1.36", "1.37"}


async def test_a_decision_between_two_pages_neither_skips_nor_repeats_a_study(tmp_path):
    async with three_clinics(tmp_path) as (web, (_, sued)):
        listed, _ = await page(web, "limit=4")
        await sued.service.restrictions.restrict("P38")
        await until(lambda: web.node.erasures.is_restricted("1.38"))
        listed += (await page(web, "limit=4&offset=4"))[0]
        await sued.take_in(tmp_path / "new", {str(n): file(n) for n in range(90, 99)})
        await sued.service.restrictions.restrict("P39")
        await until(lambda: web.node.erasures.is_restricted("1.39"))
        for offset in (8, 12):
            listed += (await page(web, f"limit=4&offset={offset}"))[0]
        assert listed == expected(range(STUDIES))[:16]


@pytest.mark.parametrize("is_ahead", [False, True])
async def test_a_second_tab_makes_a_list_skip_no_study(tmp_path, is_ahead):
    async with three_clinics(tmp_path) as (web, (_, sued)):
        offsets = [0, 4, 8] if is_ahead else [0, 4]
        listed = [
            uid for at in offsets[:-1] for uid in (await page(web, f"limit=4&offset={at}"))[0]
        ]
        await all_pages(web, "", 4)
        await sued.service.restrictions.restrict("P38")
        await until(lambda: web.node.erasures.is_restricted("1.38"))
        assert "1.38" not in (await page(web, "limit=4"))[0]
        listed += (await page(web, f"limit=4&offset={offsets[-1]}"))[0]
        assert listed == expected(range(STUDIES))[: len(listed)]


async def test_a_list_that_is_read_again_after_a_decision_repeats_no_study(tmp_path):
    async with three_clinics(tmp_path) as (web, (_, sued)):
        await all_pages(web, "", 4)
        await sued.service.restrictions.restrict("P38")
        await until(lambda: web.node.erasures.is_restricted("1.38"))
        assert await all_pages(web, "", 4) == expected([n for n in range(STUDIES) if n != 38])


async def test_both_patients_of_a_study_are_listed_on_their_pages(tmp_path):
    async with three_clinics(tmp_path) as (web, (west, _)):
        other = instance(
            "1.9.2.1", study="1.9", series="1.9.2", PatientID="X", StudyDate="20240101"
        )
        await west.take_in(tmp_path / "other", {"1": other})
        listed = await all_pages(web, "StudyDate=-20240102", 1)
        assert listed == [*expected(range(6, 12)), "1.4", "1.5", "1.9"]


# Series and instances


async def add_series(folder, west, sued):
    """Add series that are split between two clinics, and numbered against their UIDs."""
    for node, numbers in ((west, (1, 2)), (sued, (2, 10))):
        files = {
            f"{n}-{k}-{i}": instance(
                f"1.{n}.{k}.{i}", study=f"1.{n}", series=f"1.{n}.{k}", PatientID=f"P{n}",
                StudyDate=day(n), PatientName=NAMES[n % 3], Modality="US",
                SeriesNumber=str(12 - k), InstanceNumber=str(i),
            )
            for n in (1, 37) for k in (2, 3, 4) for i in numbers
        }  # fmt: skip
        await node.take_in(folder / f"series-{numbers[0]}", files)


async def all_rows(web, path, limit):
    rows, warning = [], "additional results"
    while warning:
        assert "additional results" in warning
        response = await web.get(f"{path}&limit={limit}&offset={len(rows)}", "application/json")
        rows += response.json()
        warning = response.headers.get("Warning", "")
    return rows


LISTS = (
    "/series?", "/instances?", "/series?Modality=US", "/studies/1.37/instances?",
    "/instances?InstanceNumber=2&StudyDate=20240102-", "/series?PatientName=Mue*",
)  # fmt: skip


async def test_pages_of_series_and_instances_are_those_of_the_whole_list(
    tmp_path, monkeypatch, sent
):
    async with three_clinics(tmp_path) as (web, (west, sued)):
        await add_series(tmp_path, west, sued)
        with monkeypatch.context() as patch:
            patch.setattr(mesh_search, "_gains_from_pages", lambda _: False)
            whole = {path: await all_rows(web, path, 1000) for path in LISTS}
        for path, rows in whole.items():
            sent.clear()
            assert await all_rows(web, path, 4) == rows != [], path
            assert max(sent) <= max(4, len(rows) // READ_AHEAD_ONE_IN)


async def test_pages_of_instances_tell_no_member_of_a_restricted_study(tmp_path, monkeypatch):
    async with three_clinics(tmp_path) as (other, (west, sued)):
        await west.service.restrictions.restrict("P36")
        search, queries = sued.context.archive.search, []
        monkeypatch.setattr(
            sued.context.archive, "search", lambda q, w: queries.append(q) or search(q, w)
        )
        path = "/instances?StudyDate=20240106-"
        async with web_client(west.service, tmp_path / "west") as web:
            assert len(await all_rows(web, path, 1)) == 10
        assert len(await all_rows(other, path, 1)) == 9
        assert "1.36" not in repr([each.order for each in queries])
