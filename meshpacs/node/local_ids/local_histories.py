"""`LocalHistories`: which absent clinics could add to a request by this clinic's own Patient ID.

A clinic with another issuer knows the patient by its own ID. So it adds to such a request only
through a link, through `priors.matching`, or as the holder of a study that is absent here. Without
these, the answer is the same as while that clinic runs, and an error would be a false alarm.

A missed prior costs more than a needless error, so any doubt counts as "could add".

If a patient has several Patient IDs here that were not merged, an AE gets all her studies under the
one that was last used. A C-FIND by another of them still lists that ID's studies, with their stored
values. An exact match of `priors.matching` counts as confirmed at the start of the day (UTC).
"""

from collections.abc import Sequence
from contextlib import suppress

from meshpacs.common.errors import MeshError
from meshpacs.common.ids import NodeId
from meshpacs.common.structs import Component
from meshpacs.dataset.attributes import ISSUER_OF_PATIENT_ID, PATIENT_ID, PATIENT_NAME, Level
from meshpacs.node.core.context import NodeContext
from meshpacs.node.local_ids.local_patients import LocalPatients
from meshpacs.node.ownership.absent_studies import AbsentStudies
from meshpacs.node.patients.patient_links import PatientLinks
from meshpacs.node.patients.person import BIRTH_DATE, record_of
from meshpacs.query.matching import matches, universal
from meshpacs.query.naming import exact_values
from meshpacs.query.query import Query


class LocalHistories(Component):
    _context: NodeContext
    _local_patients: LocalPatients
    _links: PatientLinks
    _absent_studies: AbsentStudies

    async def may_add(self, query: Query, absent: Sequence[NodeId]) -> list[NodeId]:
        """Those of the absent members that might have further matches for a query."""
        with suppress(MeshError):
            if issuers := await self._issuers_meant(query):
                known = self._context.issuers()
                return [node for node in absent if known.get(node, "") in ("", *issuers)]
        return list(absent)

    async def _issuers_meant(self, query: Query) -> set[str]:
        """The issuers of the local patients whom a query asks for; none if it may find others."""
        config = self._context.config.config
        numbers = exact_values(query, PATIENT_ID)
        asked_issuer = dict(query.keys).get(ISSUER_OF_PATIENT_ID, ())
        is_own_id = universal(asked_issuer) or asked_issuer == (config.issuer,)
        if not (numbers and config.issuer and is_own_id) or config.priors_matching:
            return set()
        # With another name or birth date, a query also lists the strangers who have this ID.
        person_keys = tuple(key for key in query.keys if key[0] in (PATIENT_NAME, BIRTH_DATE))
        named = Query(Level.PATIENT, person_keys)
        issuers = {config.issuer}
        for number in numbers:
            patients = [person.patient for person in await self._local_patients.with_id(number)]
            is_meant = any(matches(named, record_of(one), query.rules) for one in patients)
            if not is_meant or self._links.has_links(number):
                return set()
            issuers.update(patient.issuer for patient in patients)
        return set() if await self._absent_studies.may_have_id(numbers) else issuers
