"""`Granting`: gives a clinic the grants by which `access.py` lets it read, and audits them."""

from collections.abc import Collection, Iterable, Sequence
from math import inf

import trio

from meshpacs.common.acting_user import ActingUser
from meshpacs.common.ids import NodeId
from meshpacs.common.structs import Component
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.audit.messages import EMERGENCY, NAMED, Event
from meshpacs.node.core.context import NodeContext
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.readers.access import ReadAccess
from meshpacs.node.readers.grants import Reason, Subject
from meshpacs.query.delivery import is_uid
from meshpacs.query.query import NamedPatient

AUDIT_S = 10.0
"""Seconds that the search for the studies of new grants may take."""

EMERGENCY_STUDIES = 50
"""Maximum studies that a clinic can open by UID in a day, since UIDs can be enumerated."""


class Granting(Component):
    _context: NodeContext
    _access: ReadAccess
    _ownership: Ownership
    _audit: AuditLog

    def __post_init__(self) -> None:
        self.refused_s: dict[NodeId, int] = {}
        """When each clinic's names were last refused because of the daily limit."""

    async def name(
        self, reader: NodeId, patients: Iterable[NamedPatient], share: float = 1
    ) -> bool:
        """Grant a clinic access to named patients.

        Returns False if that would use more than `share` of the clinic's daily limit.
        """
        most = share * self._context.config.config.readers_names_per_day
        subjects = map(Subject.of, patients)
        if await self._grant(reader, subjects, Reason.NAMED, most, NAMED):
            return True
        self.refused_s[reader] = self._context.clock.wall_s()
        return False

    async def count_sought(
        self, reader: NodeId, group: int, digest: str, share: float, *, is_emergency: bool
    ) -> bool:
        """Count a hidden name once; False if that would exceed `share` of the daily limit.

        Beyond that limit, an emergency counts against its own.
        """
        most = share * self._context.config.config.readers_names_per_day
        subject = Subject.of_sought(group, digest)
        if await self._access.grants.add(reader, [subject], Reason.NAMED, most) is not None:
            return True
        self.refused_s[reader] = self._context.clock.wall_s()
        return is_emergency and (
            await self._access.grants.add(reader, [subject], Reason.EMERGENCY, EMERGENCY_STUDIES)
            is not None
        )

    async def grant_introduced(
        self, reader: NodeId, patient: NamedPatient, *, is_counted: bool
    ) -> None:
        """Grant a patient whose hidden name has opened here. `is_counted`: by `count_sought`.

        Even a clinic that may browse needs the grant, since its query has no name to search for.
        """
        most = None if is_counted else self._context.config.config.readers_names_per_day
        new = await self._access.grants.add(reader, [Subject.of(patient)], Reason.NAMED, most)
        await self._audit_opened(reader, new or (), Event.QUERIED, NAMED)

    async def open_in_emergency(
        self, reader: NodeId, named: Collection[NamedPatient], study_uid: str, user: str, why: str
    ) -> None:
        """Grant a clinic emergency access to patients, and to a study by its UID.

        Patients are granted even beyond the daily limit of names. Emergency grants last for a day.
        """
        subjects = [] if await self.name(reader, named) else list(map(Subject.of, named))
        subjects += [Subject(0, study_uid)] if is_uid(study_uid) else []
        detail = EMERGENCY + why
        await self._grant(reader, subjects, Reason.EMERGENCY, EMERGENCY_STUDIES, detail, user)

    async def refer(self, reader: NodeId, study_uids: Iterable[str]) -> None:
        """Grant a clinic access to studies for a day, because a user sends them to its AE."""
        subjects = (Subject(0, uid) for uid in study_uids)
        await self._grant(reader, subjects, Reason.DELIVERY, inf, "granted for sending to its AE")

    async def _grant(
        self,
        reader: NodeId,
        subjects: Iterable[Subject],
        reason: Reason,
        most: float,
        detail: str,
        user: str = "",
    ) -> bool:
        """Store grants, and audit each study that they open. False if they exceed the limit."""
        limits = self._access.lists.limits(reader)
        if limits is None or not limits.named_only:
            return True
        new = await self._access.grants.add(reader, subjects, reason, most)
        event = Event.CHANGED if reason is Reason.EMERGENCY else Event.QUERIED
        await self._audit_opened(reader, new or (), event, detail, user, limits.named_only)
        return new is not None

    async def _audit_opened(
        self,
        reader: NodeId,
        new: Sequence[Subject],
        event: Event,
        detail: str,
        user: str = "",
        owners: Collection[NodeId] | None = None,
    ) -> None:
        """Audit each study that new grants open. With `owners`, only the studies of those count."""
        clinic = "" if reader == self._context.node else self._context.name_of(reader)
        acting = ActingUser(user or clinic) if clinic else None

        def is_of_owners(study_uid: str) -> bool:
            return owners is None or not self._ownership.known_owners(study_uid).isdisjoint(owners)

        def opened() -> set[str]:
            return {
                patient.study_uid
                for subject in new
                for patient in self._access.grants.candidates([subject])
                if subject.covers(patient)
                and is_of_owners(patient.study_uid)
                and self._access.may_read(reader, patient.study_uid)
            }

        with trio.move_on_after(AUDIT_S, shield=True):  # a cancelled search leaves its grants
            for uid in sorted(await self._context.executor.read(opened) if new else ()):
                self._audit.note(event, uid, clinic=clinic, user=acting, detail=detail)
