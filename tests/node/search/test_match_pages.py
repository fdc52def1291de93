"""Lists that are longer than an answer come from all members, each match once."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from meshpacs.dataset.attributes import STUDY_INSTANCE_UID, Level
from meshpacs.mesh.fetching import bulk_server
from meshpacs.node.service import NodeService
from meshpacs.query.merge import QueryResult
from meshpacs.query.query import Query
from tests.node.whole_nodes import LocalMesh, LocalNode, local_mesh, study

STUDIES = 9


@pytest.fixture
async def clinics(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[tuple[LocalMesh, LocalNode, LocalNode]]:
    """Two clinics with some studies in common, which return 4 rows with an answer."""
    monkeypatch.setattr("meshpacs.archive.index.search.MAX_ROWS_PER_HOLDER", 4)
    monkeypatch.setattr("meshpacs.archive.index.search.ROWS_PER_PAGE", 2)
    async with local_mesh(tmp_path) as nodes:
        nord = await nodes.founder()
        sued = await nodes.member("Süd", nord)
        await nord.take_in(tmp_path / "n", {str(n): study(n) for n in range(1, 7)})
        await sued.take_in(tmp_path / "s", {str(n): study(n) for n in range(4, STUDIES + 1)})
        yield nodes, nord, sued


async def all_pages(service: NodeService, *, local_only: bool = False) -> list[QueryResult]:
    async with service.finder.find_pages(Query(Level.STUDY), None, local_only=local_only) as pages:
        found = []
        while (page := await pages.next()) is not None:
            found.append(page)
        assert await pages.next() is None
        return found


def uids(pages: list[QueryResult]) -> list[str]:
    return sorted(str(m.record[STUDY_INSTANCE_UID][0]) for page in pages for m in page.matches)


async def test_a_long_list_has_every_match_of_every_member_once(
    clinics: tuple[LocalMesh, LocalNode, LocalNode],
) -> None:
    _, nord, sued = clinics
    for node in (nord, sued):
        pages = await all_pages(node.service)
        assert len(pages) > 2
        assert uids(pages) == [f"1.2.826.0.1.{n}" for n in range(1, STUDIES + 1)]
        assert pages[-1].complete
        both = [m for page in pages for m in page.matches if len(m.holders) == 2]
        assert len(both) == 3
    alone = await all_pages(nord.service, local_only=True)
    assert uids(alone) == [f"1.2.826.0.1.{n}" for n in range(1, 7)]
    assert alone[-1].complete


@pytest.mark.expensive
async def test_what_a_member_returned_first_is_listed_if_it_sends_no_more(
    clinics: tuple[LocalMesh, LocalNode, LocalNode], monkeypatch: pytest.MonkeyPatch
) -> None:
    _, nord, _ = clinics

    async def refuse(*_: object) -> None:
        """Do not serve bulk links."""

    monkeypatch.setattr(bulk_server.BulkServer, "serve", refuse)
    pages = await all_pages(nord.service)
    assert uids(pages) == [f"1.2.826.0.1.{n}" for n in range(1, 8)]
    assert pages[-1].truncated
    assert not pages[-1].complete


async def test_a_list_that_breaks_at_a_member_ends_neither_node(
    clinics: tuple[LocalMesh, LocalNode, LocalNode], monkeypatch: pytest.MonkeyPatch
) -> None:
    _, nord, sued = clinics

    def broken(*_: object) -> None:
        raise ZeroDivisionError

    monkeypatch.setattr(sued.context.archive, "search_page", broken)
    for _ in range(2):
        pages = await all_pages(nord.service)
        assert uids(pages) == [f"1.2.826.0.1.{n}" for n in range(1, 8)]
        assert pages[-1].truncated
