"""`StudiesAtRisk`: names the patients in the list of studies at risk, for a user.

Replication knows only UIDs and dates, so `health`, alerts and metrics never get a patient. The
names come from `Finder.find_known`, which follows all decisions and asks no other clinic.
"""

import sys
from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import Any

import trio

from meshpacs.archive.index.stored_corrections import find_rule
from meshpacs.common.errors import MeshError
from meshpacs.common.limits import MAX_VALUES_PER_KEY
from meshpacs.common.structs import Component, replace
from meshpacs.dataset.attributes import STUDY_INSTANCE_UID, Level, Record, stripped_text, tag_of
from meshpacs.node.core.checks import CHECK_S
from meshpacs.node.core.context import NodeContext
from meshpacs.node.readers.access import ReadAccess
from meshpacs.node.replication.replicator import Replicator
from meshpacs.node.replication.views import CopiesView, StudyAtRisk
from meshpacs.node.search.finder import Finder
from meshpacs.node.study_state.lost_studies import LostStudies
from meshpacs.query.query import Query

FIRST = range(20)
"""The positions in the list that are shown unless a user asks for others."""

ALL = range(sys.maxsize)

TAGS = {
    "study_date": tag_of("StudyDate"),
    "patient_name": tag_of("PatientName"),
    "patient_id": tag_of("PatientID"),
    "birth_date": tag_of("PatientBirthDate"),
    "description": tag_of("StudyDescription"),
}
"""The attribute for each field of `StudyAtRisk`."""


class StudiesAtRisk(Component):
    _context: NodeContext
    _copies: Replicator
    _finder: Finder
    _access: ReadAccess
    _lost: LostStudies

    async def overview(self, listed: range = FIRST) -> CopiesView:
        """All copies, with the studies at these positions in the list of those at risk."""
        view = await self._copies.overview(listed)
        uids = list(dict.fromkeys(entry.study_uid for entry in view.at_risk))
        records = await self._readable(uids)
        shown = tuple(
            _described(entry, records[entry.study_uid])
            for entry in view.at_risk
            if entry.study_uid in records
        )
        return replace(view, at_risk=shown, at_risk_hidden=len(view.at_risk) - len(shown))

    async def _readable(self, uids: Sequence[str]) -> dict[str, Record]:
        """The studies that this clinic may read, each with its record, which may be empty."""
        records: dict[str, Record] = {}
        wait_s = CHECK_S * (1 + len(uids) / MAX_VALUES_PER_KEY)
        # `status` reports a failed disk. The list then has only what can be said without it.
        with trio.move_on_after(wait_s), suppress(MeshError):
            hidden = await self._access.unreadable(self._context.node, uids, also_absent=True)
            records = {uid: {} for uid in uids if uid not in hidden}
            records |= await self._known_records(uids)
            records |= await self._records_of_lost({uid for uid in records if not records[uid]})
        return records

    async def _known_records(self, uids: Sequence[str]) -> dict[str, Record]:
        """The records, including those of this clinic's part of a study that it may not read."""
        records: dict[str, Record] = {}
        for at in range(0, len(uids), MAX_VALUES_PER_KEY):
            keys = ((STUDY_INSTANCE_UID, tuple(uids[at : at + MAX_VALUES_PER_KEY])),)
            query = Query(Level.STUDY, keys, returns=(STUDY_INSTANCE_UID, *TAGS.values()))
            for match in await self._finder.find_known(query):
                records.setdefault(stripped_text(match.record, STUDY_INSTANCE_UID), match.record)
        return records

    async def _records_of_lost(self, uids: Collection[str]) -> dict[str, Record]:
        """The index's last records of lost studies, unless a correction has replaced them since."""
        if not uids:
            return {}
        lost = await self._lost.find(Query(Level.STUDY, ()), None)
        archive = self._context.archive
        return await self._context.executor.read(
            lambda: {
                uid: record
                for uid, record in lost.items()
                if uid in uids and not find_rule(archive.corrections.of(uid), record)
            }
        )


def _described(entry: StudyAtRisk, record: Record) -> StudyAtRisk:
    values: dict[str, Any] = {
        name: text for name, tag in TAGS.items() if (text := stripped_text(record, tag))
    }
    return replace(entry, **values)
