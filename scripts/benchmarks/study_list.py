"""The response time of the page's study list, with large archives.

The nodes are idle, and their text index is off. While a node builds its indexes after the first
start with such an archive, the list takes about twice as long.

The first search for *Unread* after a start reads all studies.
"""

import html
import json
import re
import time
import urllib.request
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from urllib.parse import urlencode

from benchmarks.measurement import BenchmarkContext, Figure, Stopwatch, Unmeasurable, ratio, under
from benchmarks.query import use_archives
from meshpacs.node.core.home import Home
from meshpacs.node.core.stored_identity import read_stored_identity
from meshpacs.query.order import COLUMNS
from meshpacs.web.page.studies.study_filters import PAGE_ROWS
from meshpacs.web.users import UserRole, add_user, change_user
from testbed.images import FAMILIES, NODE_STUDIES
from testbed.large_index import add_studies, fill_index
from testbed.nodes import NodeProcess, mesh

CLINICS = 3
STUDIES = 100_000
PAGE = 50
GRANTS = 500

PASSWORD = "four words make one"


FILTERS = {
    "a modality": {"modality": "CT"},
    "a year": {"since": "2020-01-01", "until": "2020-12-31"},
    "a description": {"description": "chest"},
    "a name": {"text": FAMILIES[0]},
}

OURS_UNREAD = {"where": "ours", "report": "unread"}

MARKING_S = 600


def bench(context: BenchmarkContext) -> list[Figure]:
    """The first rows, the first page in each order and with filters, and a late page."""
    studies, last_page = context.size(STUDIES, 300), context.size(PAGE, 3)
    with context.temporary_folder_in_memory("list") as folder:
        archives = [folder / f"archive-{number}" for number in range(CLINICS)]
        context.say(f"filling {CLINICS} indexes with {studies} studies each")
        for number, archive in enumerate(archives):
            fill_index(archive, number * NODE_STUDIES, studies)
        with mesh(folder, CLINICS, partial(_prepare, archives)) as nodes:
            context.settle(*nodes)
            user = User(nodes[0])
            user.ask("/studies", {"sort": "-date"})  # warms up

            def rounds(path: str, form: dict[str, str]) -> list[_Listed]:
                return [user.ask(path, form) for _ in range(context.rounds)]

            newest = rounds("/studies", {"sort": "-date"})
            orders = {
                sort: rounds("/studies", {"sort": sort})
                for column in COLUMNS
                for sort in (column, f"-{column}")
            }
            filtered = {name: rounds("/studies", form) for name, form in FILTERS.items()}
            listed = newest[0]
            for _ in range(last_page - 2):
                listed = user.ask(*listed.next_page)
            late = rounds(*listed.next_page)
            if late[0].rows != PAGE_ROWS:
                raise Unmeasurable(f"Page {last_page} has {late[0].rows} rows.")
            user.mark_all(OURS_UNREAD)  # the worst case: no study fills the page
            unread = rounds("/studies", OURS_UNREAD)
    slowest = max(orders, key=lambda sort: sorted(_whole(orders[sort]))[context.rounds // 2])
    how = f"{studies} studies at each of {CLINICS} clinics, all on this host; by HTTP, no browser"
    return [
        Figure("first rows", "ms", tuple(each.first_ms for each in newest), how),
        Figure("first page of all clinics", "ms", _whole(newest), "the newest first"),
        Figure("slowest sort order", "ms", _whole(orders[slowest]), slowest),
        Figure(f"page {last_page}", "ms", _whole(late), "from the page before"),
        ratio("slowest sort order : first page", _whole(orders[slowest]), _whole(newest), under(4)),
        ratio(f"page {last_page} : first page", _whole(late), _whole(newest), under(4)),
        *(Figure(name, "ms", _whole(each), "first page") for name, each in filtered.items()),
        Figure("our unread studies", "ms", _whole(unread), "none is left"),
        ratio("our unread studies : first page", _whole(unread), _whole(newest), under(1.5)),
    ]


def bench_practices(context: BenchmarkContext) -> list[Figure]:
    """Two clinics that keep each other's studies: with browsing, and as separate practices."""
    studies, grants = context.size(STUDIES, 300), context.size(GRANTS, 10)
    forms = {"first page": {"sort": "-date"}, "search by name": {"text": FAMILIES[0]}}
    pages = defaultdict[tuple[str, bool], list[_Listed]](list)

    def prepare(nodes: Sequence[NodeProcess]) -> None:
        archives = [folder / f"archive-{number}" for number in (0, 1)]
        for number, archive in enumerate(archives):
            fill_index(archive, number * NODE_STUDIES, studies)
            other = read_stored_identity(Home(nodes[1 - number].home)).identity.node
            add_studies(archive, (1 - number) * NODE_STUDIES, studies, other)
        _prepare(archives, nodes)

    def separate(*, is_on: bool) -> None:
        for node in nodes:
            node.configure("readers.browse", [] if is_on else ["*"])
            node.client().post("/v1/config/reload", {})
        while nodes[0].ask("/v1/find", {"keys": ["PatientID=none"]})["complete"] == is_on:
            time.sleep(0.1)

    context.say(f"filling 2 indexes with {studies} studies and {studies} copies each")
    with (
        context.temporary_folder_in_memory("practices") as folder,
        mesh(folder, 2, prepare) as nodes,
    ):
        context.settle(*nodes)
        user = User(nodes[0])
        separate(is_on=True)
        for match in nodes[1].ask("/v1/find", {"scope": "local", "limit": grants})["matches"]:
            keys = [f"{k}={match['attributes'][k]}" for k in ("PatientName", "PatientBirthDate")]
            nodes[0].ask("/v1/find", {"keys": keys})
            time.sleep(0.05)  # a node's queries have a rate limit
        for is_on in (False, True) * 3 * context.rounds:
            separate(is_on=is_on)
            for name, form in forms.items():
                user.ask("/studies", form)  # warms up
                pages[name, is_on].append(user.ask("/studies", form))
    how = f"{studies} own studies and {studies} copies at each of 2 clinics, {grants} grants"
    figures = []
    for name in forms:
        browsing, limited = _whole(pages[name, False]), _whole(pages[name, True])
        figures += [
            Figure(f"{name}, browsing", "ms", browsing, how),
            Figure(f"{name}, separate", "ms", limited, how),
            ratio(f"{name}, separate : browsing", limited, browsing, under(1.3)),
        ]
    return figures


def add_bench_user(node: NodeProcess) -> None:
    """Add the account with which `User` signs in."""
    add_user(Home(node.home).users_file, "bench", UserRole.STAFF, PASSWORD)
    change_user(Home(node.home).users_file, "bench", signs_as="Bench")


def _prepare(archives: Sequence[Path], nodes: Sequence[NodeProcess]) -> None:
    use_archives(archives, nodes)
    add_bench_user(nodes[0])
    for node in nodes:
        node.configure("copies.least", 0)
        node.configure("search.text", value=False)  # its indexing would run meanwhile


@dataclass(frozen=True, slots=True)
class _Listed:
    """One page of the list."""

    first_ms: float
    """Until the view has arrived, with this clinic's studies."""
    whole_ms: float
    rows: int
    next_page: tuple[str, dict[str, str]]


def _whole(pages: Sequence[_Listed]) -> tuple[float, ...]:
    return tuple(each.whole_ms for each in pages)


class User:
    """Sends the requests of a browser."""

    def __init__(self, node: NodeProcess) -> None:
        self._address = f"http://{(Home(node.home).running() or {})['web']}"
        self._opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor()
        )
        self._opener.addheaders = [("Sec-Fetch-Site", "same-origin")]
        self.read("/sign-in", {"name": "bench", "password": PASSWORD})

    def read(self, path: str, form: dict[str, str] | None = None, wait_s: int = 60) -> str:
        body = urlencode(form).encode() if form else None
        with self._opener.open(self._address + path, body, timeout=wait_s) as answer:
            return str(answer.read().decode())

    def mark_all(self, form: dict[str, str]) -> None:
        """Mark all own studies of a search as needing no report."""
        page = self.read("/studies", form)
        marks = {
            "mark": "not_needed",
            "all": "on",
            "seen": value_after(page, 'name="seen" value="'),
        }
        self.read(value_after(page, 'id="marks" [^>]*action="'), marks, MARKING_S)

    def ask(self, path: str, form: dict[str, str]) -> _Listed:
        """Send a form, and wait for the studies of all clinics."""
        with Stopwatch() as first:
            page = self.read(path, form)
        with Stopwatch() as rest:
            last = json.loads(self.read(value_after(page, 'data-more="')).splitlines()[-1])
        if last["event"] != "found" or '<div class="notice">' in last["state"]:
            raise Unmeasurable(f"The answer to {form} is not complete.")
        after = {"after": value_after(last["pager"], 'name="after" value="')}
        following = value_after(page, 'id="pager" method="post" action="'), after
        return _Listed(
            first.s * 1000, (first.s + rest.s) * 1000, last["rows"].count("<tr id="), following
        )


def value_after(markup: str, beginning: str) -> str:
    """The value of the first attribute that follows this pattern; empty if there is none."""
    found = re.search(f'{beginning}([^"]*)', markup)
    return html.unescape(found[1]) if found else ""
