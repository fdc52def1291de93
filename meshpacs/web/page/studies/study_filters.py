"""A user's search in the study list, and the filters that users keep.

A kept filter has no name or ID. *Ours* includes own studies that were deleted here, whose holders
are asked at each reload. `where=here` lists the whole archive, with other clinics' copies.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from datetime import UTC, date, datetime, timedelta
from pathlib import Path

from meshpacs.common.disk import disk_faults
from meshpacs.common.errors import LocalFault
from meshpacs.common.json_file import JsonFile
from meshpacs.common.limits import MAX_KEPT_FILTERS
from meshpacs.common.structs import Frozen, field, replace
from meshpacs.dataset.attributes import Level, Value, attributes_to, tag_of
from meshpacs.features.reports.report_states import FILTERS
from meshpacs.query.order import COLUMNS
from meshpacs.query.query import Order, Position
from meshpacs.query.typed_search import TypedSearch, read_search
from meshpacs.query.typed_text import with_text
from meshpacs.typed.modalities import codes_of, searched_codes
from meshpacs.web.page.forms import day_in

PERIODS = {"today": 1, "week": 7, "year": 366}
"""The number of days that each period lists; any other period means all time."""

X_RAY = "X-ray"
"""A choice of the filter that stands for several modalities."""

PAGE_ROWS = 100

RETURNED = tuple(
    sorted(
        attribute.tag
        for attribute in attributes_to(Level.STUDY)
        if attribute.level is Level.STUDY or not attribute.counted
    )
)
"""A study's attributes without the patient's counts, which cost a statement for each row."""

NAME_CHARACTERS = 40
"""Maximum characters of a filter's name."""


class Filters(Frozen):
    """The filters of a search. They exclude the search text, which may name a patient."""

    here: bool = False
    period: str = "any"
    since: str = ""
    """The first day as YYYY-MM-DD, instead of a period; likewise `until`."""
    until: str = ""
    modality: str = ""
    description: str = ""
    referrer: str = ""
    sort: str = "-date"
    """The column to sort by, with a leading minus for descending order."""
    report: str = ""
    """The state of the report; empty for any."""
    ours: bool = False
    """With `here`: only the studies that this clinic owns, without copies."""

    @property
    def where(self) -> str:
        """The choice of where to search."""
        return "ours" if self.ours else "here" if self.here else "all"

    def keys(self, today: date) -> Iterator[tuple[int, Value]]:
        days = PERIODS.get(self.period)
        since = f"{today - timedelta(days=days - 1)}" if days else self.since
        if since or self.until:
            yield tag_of("StudyDate"), (f"{since.replace('-', '')}-{self.until.replace('-', '')}",)
        if self.modality:
            wanted = codes_of(X_RAY) if self.modality == X_RAY else searched_codes(self.modality)
            yield tag_of("ModalitiesInStudy"), wanted


class Search(Frozen):
    """A user's search. It is kept in the session, so that it never appears in a URL."""

    text: str = ""
    filters: Filters = Filters()
    pages: tuple[Position, ...] = ()
    """The position at which each earlier page ended."""
    all_text: bool = False
    """Whether the text is searched in all attributes."""
    lists_strangers: bool = False
    """Whether it lists the other people with its Patient ID, instead of this clinic's patient."""

    @property
    def fault(self) -> LocalFault | None:
        """The error in the search text, if any, which the list shows below the field."""
        try:
            self.read()
        except LocalFault as fault:
            return fault
        return None

    @property
    def narrow(self) -> bool:
        """Whether the search leaves studies out."""
        return bool(self.text.strip()) or self.filters != Filters(sort=self.filters.sort)

    @property
    def order(self) -> Order:
        sort = self.filters.sort
        after = self.pages[-1] if self.pages else None
        return Order(sort.lstrip("-"), sort.startswith("-"), after, PAGE_ROWS)

    def read(self) -> TypedSearch:
        """The queries for this search.

        Raises:
            LocalFault: a text is too long, or has an error.
        """
        filters = self.filters
        today = datetime.now(UTC).astimezone().date()
        search = read_search(
            "" if self.all_text else self.text,
            filters.keys(today),
            today,
            description=filters.description,
            referrer=filters.referrer,
        )
        queries = [replace(query, returns=RETURNED) for query in search.queries]
        if self.all_text and self.text.strip():
            queries = [with_text(query, self.text) for query in queries]
        return replace(search, queries=tuple(queries))


def search_in(form: Mapping[str, str]) -> Search:
    """Read the form of the study list.

    Raises:
        LocalFault: a date is invalid, or a text is too long.
    """
    since, until = (day_in(form.get(name, "")) for name in ("since", "until"))
    if since and until and until < since:
        since, until = until, since
    period = form.get("period", "")
    sort = form.get("sort", "")
    filters = Filters(
        here=form.get("where") in ("here", "ours"),
        ours=form.get("where") == "ours",
        period="" if since or until else period if period in PERIODS else "any",
        since=since,
        until=until,
        modality=form.get("modality", "")[:64],
        description=form.get("description", "").strip(),
        referrer=form.get("referrer", "").strip(),
    )
    if form.get("report") in FILTERS:
        filters = replace(filters, report=form["report"])
    if sort.removeprefix("-") in COLUMNS:
        filters = replace(filters, sort=sort)
    named = " ".join(form.get(part, "").strip() for part in ("family", "given", "born"))
    search = Search(form.get("text", "") or named.strip(), filters)
    search.read()
    return replace(search, all_text="all_text" in form, lists_strangers="strangers" in form)


def filters_in(pairs: Iterable[str]) -> Filters:
    """Read the fields of the study list's form from texts like `modality=CT`.

    Raises:
        LocalFault: a key or a value is unknown.
    """
    sorts = [*COLUMNS, *(f"-{column}" for column in COLUMNS)]
    choices = {"where": ["ours", "here", "mesh"], "period": [*PERIODS, "any"], "sort": sorts}
    choices["report"] = list(FILTERS)
    keys = [*choices, "since", "until", "modality", "description", "referrer"]
    form = {}
    for key, _, value in (pair.partition("=") for pair in pairs):
        if key not in keys:
            raise LocalFault("A filter has no key {key}.", "Use {keys}.").format(
                key=key, keys=", ".join(keys)
            )
        if value not in choices.get(key, [value]):
            raise LocalFault("{key} cannot be {value}.", "Use {names}.").format(
                key=key, value=value, names=", ".join(choices[key])
            )
        form[key] = value.upper() if key == "modality" and value != X_RAY else value
    return search_in(form).filters


class _Document(Frozen):
    users: dict[str, dict[str, Filters]] = field(default_factory=dict)


def kept_filters(file: Path, user: str) -> dict[str, Filters]:
    """The filters that a user keeps, by name. Call it in a thread."""
    with disk_faults(file):
        return JsonFile(file, _Document, "keep the filters again").read().users.get(user, {})


def keep_filters(file: Path, user: str, name: str, filters: Filters | None) -> None:
    """Keep filters under a name, or with None remove that name. Call it in a thread.

    Raises:
        LocalFault: the name is empty or too long, or the user keeps too many.
    """
    name = re.sub(r"\s+", " ", name).strip()
    if not 0 < len(name) <= NAME_CHARACTERS:
        raise LocalFault("The filter needs a name.", "Use at most {characters} characters.").format(
            characters=NAME_CHARACTERS
        )
    stored = JsonFile(file, _Document, "keep the filters again")
    with stored.locked() as document:
        users = document.users
        kept = {key: value for key, value in users.get(user, {}).items() if key != name}
        if filters is not None:
            if len(kept) >= MAX_KEPT_FILTERS:
                raise LocalFault("You have {n} saved filters.", "Remove one first.").format(
                    n=len(kept)
                )
            kept[name] = filters
        stored.write(_Document(users | {user: kept}))
