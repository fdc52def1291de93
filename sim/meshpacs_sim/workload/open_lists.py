"""Study lists that stay open on the web page, and so repeat a sorted query to all clinics.

The listed studies are separate from the contents that searches look for, and have no copies.

Lists use the real protocol whatever `[search]` says, and stay open until the last search has ended,
at least for `measure.duration_s`. The first refresh fetches all rows, which dominates a short run.
Not modelled: filters such as *Unread*, and members that limit their readers.
"""

import hashlib
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Annotated

from msgspec import Meta

from meshpacs.common.ids import SECOND, Digest, Micros
from meshpacs.common.instances import StudyState
from meshpacs.dataset.attributes import Level, Record, attributes_to, tag_of
from meshpacs.mesh.protocol.prng import Draws
from meshpacs.query.order import NEWEST_FIRST
from meshpacs.query.query import Query, Row
from meshpacs_sim.simulation.fake_archive import FAMILIES, GIVEN, MODALITIES, FakeArchive

PAGE_REFRESH_S = 10
"""The web page's shortest pause between two refreshes."""

LIST_QUERY = Query(
    Level.STUDY,
    returns=tuple(
        sorted(
            attribute.tag
            for attribute in attributes_to(Level.STUDY)
            if attribute.level is Level.STUDY or not attribute.counted
        )
    ),
    order=NEWEST_FIRST,
)
"""The query of the first page of a list without filters."""

_FIRST_STUDY = datetime.fromisoformat("2024-03-01T08:00Z")
_DESCRIPTIONS = ("Chest with contrast", "Left knee", "Lumbar spine", "Abdomen and pelvis", "Head")


@dataclass(frozen=True, slots=True)
class OpenLists:
    """Study lists that stay open, and repeatedly ask all clinics for their newest studies."""

    clinics: Annotated[int, Meta(ge=0)] = 0
    """Engine only: number of clinics with an open list, from node 0 on; at most all have one."""
    refresh_s: Annotated[int, Meta(ge=0, le=86_400)] = 0
    """Pause between two refreshes. 0: as on the web page, a second for every two members, and at
    least 10."""
    studies: Annotated[int, Meta(ge=0, le=1_000_000)] = 1_000
    """Studies of each clinic at the start. An answer has the newest 100."""
    changes_per_hour: Annotated[float, Meta(ge=0, le=3_600)] = 12.0
    """How often each clinic's answer changes, as by a new study or a report; at regular intervals,
    from a random start."""

    def pause_us(self, members: int) -> Micros:
        """The time from the end of a refresh to the start of the next."""
        return (self.refresh_s or max(PAGE_REFRESH_S, members // 2)) * SECOND


class ListedArchive:
    """Answers lists with a clinic's newest studies, and passes other queries to its archive."""

    def __init__(
        self, archive: FakeArchive, lists: OpenLists, draws: Draws, now: Callable[[], Micros]
    ) -> None:
        self._archive = archive
        self._lists = lists
        self._draws = draws
        self._now = now
        self._phase = draws.below("phase", 1_000) / 1_000
        self._studies = 0
        self._rows: tuple[Row, ...] = ()

    def search(self, query: Query) -> tuple[tuple[Row, ...], bool]:
        """The rows that match, and whether there are more."""
        if query.order is None:
            return self._archive.search(query)
        hours = self._now() / SECOND / 3_600
        studies = self._lists.studies + int(self._phase + hours * self._lists.changes_per_hour)
        count = query.order.count
        for number in range(max(self._studies, studies - count), studies):
            self._rows = (self._new_row(number), *self._rows[: count - 1])
        self._studies = studies
        return self._rows, studies > count

    def _new_row(self, number: int) -> Row:
        """A study whose values vary like real ones, since that decides its compressed size."""
        uid = f"2.25.{self._draws.bits('uid') << 64 | self._draws.bits('uid')}"
        made = _FIRST_STUDY + timedelta(minutes=47 * number)
        born = _FIRST_STUDY - timedelta(days=self._draws.below("age", 30_000))
        values = {
            "StudyDate": f"{made:%Y%m%d}",
            "StudyTime": f"{made:%H%M%S}",
            "AccessionNumber": f"A{self._draws.below('accession', 10**7)}",
            "ModalitiesInStudy": self._choose(MODALITIES),
            "ReferringPhysicianName": f"{self._choose(FAMILIES)}^{self._choose(GIVEN)}",
            "StudyDescription": self._choose(_DESCRIPTIONS),
            "PatientName": f"{self._choose(FAMILIES)}^{self._choose(GIVEN)}",
            "PatientID": str(self._draws.below("patient", 10**6)),
            "PatientBirthDate": f"{born:%Y%m%d}",
            "PatientSex": self._choose(("F", "M")),
            "StudyInstanceUID": uid,
            "StudyID": str(number),
        }
        record: Record = {tag_of(keyword): (value,) for keyword, value in values.items()}
        state = StudyState(uid, Digest(hashlib.sha256(uid.encode()).digest()), 1)
        return Row(record, (state,), owned=True)

    def _choose(self, values: tuple[str, ...]) -> str:
        return values[self._draws.below("value", len(values))]
