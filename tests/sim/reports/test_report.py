"""The HTML report is one file that loads nothing, and escapes all texts of a scenario."""

import re
from html.parser import HTMLParser
from pathlib import Path
from typing import Any

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import replace
from meshpacs_sim.lab.run_folders import write_files
from meshpacs_sim.lab.scenario import Mesh
from meshpacs_sim.reports.report import html_of, report
from meshpacs_sim.reports.result_groups import ResultFolder
from meshpacs_sim.reports.result_plots import plots_of
from meshpacs_sim.reports.summaries import summary_of
from meshpacs_sim.strategies.catalogue import AskBall
from tests.sim.reports.sample_results import folder, noisy, queries, run, scenario, tables

pytestmark = pytest.mark.expensive

VOID = {"meta", "br", "link", "img"}
SPECIAL_TEXT = '</title><script>alert("x")</script> & $y$'


class Outline(HTMLParser):
    """Collects tags with their attributes, and checks that they are closed in order."""

    def __init__(self, html: str) -> None:
        super().__init__()
        self.open: list[str] = []
        self.tags: list[tuple[str, dict[str, str | None]]] = []
        self.feed(html)
        self.close()
        assert self.open == []

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.tags.append((tag, dict(attrs)))
        if tag not in VOID:
            self.open.append(tag)

    def handle_startendtag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.tags.append((tag, dict(attrs)))

    def handle_endtag(self, tag: str) -> None:
        assert self.open.pop() == tag

    def of(self, tag: str) -> list[dict[str, str | None]]:
        return [attributes for name, attributes in self.tags if name == tag]


def compared(**changes: Any) -> ResultFolder:
    """Two strategies on meshes of two sizes, with churn."""
    runs = []
    for size in (10, 40):
        for search, hits in ((scenario().search, 30), (AskBall(ttl=2), 12)):
            found = [number < hits for number in range(40)]
            rows = queries(
                40,
                messages=[size * cost for cost in noisy(size, 40, 50.0)],
                retrievable=found,
                hops=[2 if hit else -1 for hit in found],
                latency_us=[50_000 if hit else -1 for hit in found],
                warm_up=[number < 4 for number in range(40)],
            )
            sample_times = [(number * 10**9, 9, 3, 8, 5 + number % 3) for number in range(20)]
            of = scenario(1, search=search, mesh=Mesh(size=size), **changes)
            values = {"search": {"strategy": str(hits)}, "mesh.size": size}
            runs.append((run(tables(rows, sample_times=sample_times), of), values))
    return ResultFolder.of(runs)


@pytest.fixture(scope="module")
def page() -> str:
    return html_of(compared(name=SPECIAL_TEXT, about=SPECIAL_TEXT)).decode()


@pytest.fixture(scope="module")
def outline(page: str) -> Outline:
    return Outline(page)


def test_all_tags_are_closed_and_ids_are_unique(outline: Outline) -> None:
    names = [attributes["id"] for _, attributes in outline.tags if "id" in attributes]
    assert len(names) == len(set(names))


def test_texts_of_scenarios_are_escaped(page: str, outline: Outline) -> None:
    assert outline.of("script") == []
    assert "<h1>&lt;/title&gt;&lt;script&gt;" in page
    assert "<title>&lt;/title&gt;&lt;script&gt;" in page


def test_the_page_loads_nothing_from_elsewhere(page: str, outline: Outline) -> None:
    assert not outline.of("link") + outline.of("img") + outline.of("iframe")
    assert not re.search(r"@import|src=|url\((?!#)", page)
    outside = [
        (tag, value)
        for tag, attributes in outline.tags
        for key, value in attributes.items()
        if value and "//" in value and not key.startswith("xmlns") and key != "aria-label"
    ]
    assert {tag for tag, _ in outside} == {"a"}
    assert "default-src 'none'" in page


def test_the_page_works_with_screen_readers_and_on_phones(page: str, outline: Outline) -> None:
    assert outline.of("html") == [{"lang": "en"}]
    assert {"name": "viewport", "content": "width=device-width, initial-scale=1"} in outline.of(
        "meta"
    )
    pictures = outline.of("svg")
    assert len(pictures) >= 8
    assert all(each["role"] == "img" and len(str(each["aria-label"])) > 40 for each in pictures)
    assert all(each.get("scope") in {"row", "col"} for each in outline.of("th"))
    assert len(outline.of("caption")) == len(outline.of("table")) >= 6
    anchors = {attributes.get("id") for _, attributes in outline.tags}
    inside = [str(each["href"])[1:] for each in outline.of("a") if str(each["href"])[0] == "#"]
    assert inside
    assert set(inside) <= anchors
    assert "@media print" in page


def test_the_page_begins_with_its_result(page: str) -> None:
    assert page.index("Main measures") < page.index("<figure>") < page.index("1 seed: the")


def test_the_page_has_warnings_numbers_scenario_methods_and_manifest(
    page: str,
) -> None:
    for words in (
        "Warnings",
        "1 seed: the intervals",
        "ball, size 10",
        "<td>22.2 %<br><small>",  # 8 of 36 after the warm-up
        "Differences on the same meshes",
        "Gini coefficient of messages received",
        "kind = &quot;meshpacs&quot;",
        "The nodes build their overlay themselves",
        "https://doi.org/10.1080/01621459.1927.10502953",
        "c0ffee",
    ):
        assert words in page, words


@pytest.mark.release
def test_the_same_results_give_the_same_bytes(page: str) -> None:
    assert html_of(compared(name=SPECIAL_TEXT, about=SPECIAL_TEXT)) == page.encode()


def test_all_plots_with_data_are_drawn(outline: Outline) -> None:
    titles = [str(each["aria-label"]).split(". ")[0] for each in outline.of("svg")]
    assert titles == [
        "Hit rate against messages",
        "Success and cost",
        "Success by number of copies",
        "Queries that found a copy online, by size",
        "Messages per query, by size",
        "Milliseconds to the first copy, median, by size",
        "Messages of the busiest node for 1,000 queries, by size",
        "Time to the first copy",
        "Hops to the first copy",
        "Load of the nodes",
        "Availability over time",
    ]
    result = dict(zip(titles, [str(each["aria-label"]) for each in outline.of("svg")], strict=True))
    cost = result["Success and cost"]
    assert "size 40. everyone: 72.2 %" in cost
    assert "a holder known in 100 %" in cost
    copies = result["Success by number of copies"]
    assert "size 40. everyone: copy online, queries by copies of the content" in copies
    by_size = result["Queries that found a copy online, by size"]
    assert "everyone, queries that found a copy online by size (mesh.size)" in by_size
    assert "size 10. everyone: Gini 0," in result["Load of the nodes"]
    assert "simulated time (hours)" in result["Availability over time"]


def test_rare_and_popular_content_are_compared_with_their_own_costs() -> None:
    def costing(rare: int, popular: int) -> Any:
        some = queries(8, messages=[rare, popular] * 4, retrievable=[False, True] * 4)
        return tables(some, kinds=[("search", "Ask", 40, 4_000), ("upkeep", "all", 70, 700)])

    runs = [
        (run(costing(20, 4), scenario(1)), {"search": 1}),
        (run(costing(300, 2), scenario(1, search=AskBall())), {"search": 2}),
    ]
    whole = ResultFolder.of(runs)
    first = next(plots_of(whole, [summary_of(group) for group in whole.groups]))
    assert first.name == "rare-and-popular"
    dear, cheap = first.description.split(" everyone: ")
    assert dear.startswith("ball: queries that found a copy online, 1 copy 0 %")
    assert "1 copy: holder online or not 100 %" in dear
    assert "messages per query, of all nodes, 1 copy 300;" in dear
    assert "messages per query, of all nodes, 3 copies 2;" in dear
    assert "messages per query, of all nodes, 1 copy 20;" in cheap
    assert "upkeep: messages per node and hour 7 " in cheap


NOTHING = tables(queries(0), sample_times=(), kinds=())


def test_empty_results_give_a_page() -> None:
    page = html_of(folder(NOTHING)).decode()
    Outline(page)
    assert "There is nothing to plot." in page
    assert "No message was sent." in page


def test_without_the_manifest_the_page_does_not_depend_on_time_and_host() -> None:
    one, other = folder(NOTHING), folder(NOTHING)
    other.manifests[0]["started"] = "2001-02-03T04:05:06+00:00"  # type: ignore[index]
    assert html_of(one) != html_of(other)
    assert html_of(one, manifest=False) == html_of(other, manifest=False)
    assert b"Manifest" not in html_of(one, manifest=False)


def test_report_writes_the_page_into_a_file(tmp_path: Path) -> None:
    write_files(run(NOTHING).files(), tmp_path / "results")
    report(tmp_path / "results", tmp_path / "deep" / "report.html")
    assert (tmp_path / "deep" / "report.html").read_bytes() == html_of(folder(NOTHING))


def test_missing_results_and_unwritable_files_are_reported(
    tmp_path: Path,
) -> None:
    with pytest.raises(LocalFault, match="nowhere"):
        report(tmp_path / "nowhere", tmp_path / "page.html")
    write_files(run(NOTHING).files(), tmp_path / "results")
    (tmp_path / "file").write_text("")
    with pytest.raises(LocalFault, match=r"file.page\.html cannot be written"):
        report(tmp_path / "results", tmp_path / "file" / "page.html")


def test_too_many_groups_are_refused() -> None:
    one = run(tables())
    runs = [(replace(one, scenario=scenario(1)), {"mesh.size": n}) for n in range(401)]
    with pytest.raises(LocalFault, match="401 points are too many"):
        ResultFolder.of(runs)
