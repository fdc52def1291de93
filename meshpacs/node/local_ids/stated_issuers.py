"""`StatedIssuers`: gives a stranger's instances their Issuer of Patient ID on their way out.

Most files only imply their issuer. A workstation would file such an instance in the chart of this
clinic's patient who has the same ID.
"""

from collections.abc import Collection, Sequence

import trio

from meshpacs.common.cache import Cache
from meshpacs.common.ids import short
from meshpacs.common.limits import MAX_KNOWN_PATIENTS
from meshpacs.common.structs import Component, replace
from meshpacs.node.core.context import NodeContext
from meshpacs.node.local_ids.local_labels import start_of_today_s
from meshpacs.node.local_ids.local_patients import LocalPatients
from meshpacs.node.patients.patients import Patients
from meshpacs.node.patients.person import patient_in, record_of
from meshpacs.query.merge import Match
from meshpacs.query.query import Row
from meshpacs.transcoding.patient_issuer import plain_issuer
from meshpacs.transcoding.relabelling import Label

KNOWN_S = 5.0
"""Seconds for which a study's labels are reused: some clients request each instance by itself."""


class StatedIssuers(Component):
    _context: NodeContext
    _patients: Patients
    _local_patients: LocalPatients

    def __post_init__(self) -> None:
        context = self._context
        self._known = Cache[Sequence[Label]](
            MAX_KNOWN_PATIENTS,
            KNOWN_S,
            lambda: (context.revision.now(), context.archive.transactions),
            trio.current_time,
        )

    async def of_study(self, study_uid: str, rows: Collection[Row]) -> Sequence[Label]:
        """A label for each stranger in a study. No other clinic is asked.

        `rows` are those of its holders, which count if the study is not here yet.
        """
        if (labels := self._known.get(study_uid)) is None:
            stamp = self._known.stamp()
            labels = await self._labels(study_uid, rows)
            self._known.add(study_uid, labels, 1, stamp)
        return labels

    async def _labels(self, study_uid: str, rows: Collection[Row]) -> list[Label]:
        context = self._context
        arrival = await context.executor.read(context.archive.arrival_of, study_uid)
        if arrival is not None and arrival.is_fresh:
            return []
        here = [person.study for person in await self._patients.people_here_in(study_uid)]
        found = here or [Match(row.record, (), origin=row.origin) for row in rows]
        strangers = await self._local_patients.strangers_among(
            {patient_in(match.record) for match in found}
        )
        labels = []
        for match in found:
            if (patient := patient_in(match.record)) not in strangers:
                continue
            if match.origin not in (None, context.node):  # as C-FIND names a clinic without one
                issuer = plain_issuer(context.name_of(match.origin)) or short(match.origin)
            elif patient.issuer not in ("", self._patients.own_issuer):
                issuer = patient.issuer
            else:  # as an upload does for a CD
                issuer = plain_issuer(arrival.institution) if arrival else ""
            if issuer:
                stated = record_of(replace(patient, issuer=issuer))
                at_s = start_of_today_s()
                labels.append(Label(stored=stated, local=stated, at_s=at_s, adds_issuer=True))
        return labels
