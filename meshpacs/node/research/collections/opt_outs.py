"""`OptOuts`: the patients of this clinic who object to research and teaching."""

from collections.abc import Collection
from threading import Lock

import trio

from meshpacs.common.acting_user import acting_user
from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import Micros
from meshpacs.common.json_file import JsonFile
from meshpacs.common.limits import MAX_OPT_OUTS
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Frozen, replace
from meshpacs.node.core.context import NodeContext
from meshpacs.node.outgoing.gate import CollectionReader, Recipient
from meshpacs.node.patients.linked_patients import PatientLinks


class OptOut(Frozen):
    patient: PatientId
    """Without an issuer: any patient with this ID here."""
    by: str
    at_us: Micros


class _Document(Frozen):
    patients: tuple[OptOut, ...] = ()


class OptOuts:
    """The list, and the studies that it covers. While its file is damaged, nothing is released."""

    def __init__(self, context: NodeContext, links: PatientLinks) -> None:
        self._context = context
        self._links = links
        self._file = JsonFile(context.home.opt_outs_file, _Document, "enter the opt-outs again")
        self._lock = Lock()
        self._studies: tuple[object, frozenset[str]] = None, frozenset()

    def all(self) -> tuple[OptOut, ...]:
        """All opt-outs. For worker threads."""
        return self._file.now.patients

    async def change(self, patient: PatientId, *, is_on: bool) -> None:
        """Begin or end an opt-out, durably. The patient need not have a study yet."""
        entry = OptOut(patient, acting_user().name, self._context.clock.wall())
        own = self._context.config.config.issuer

        def write() -> None:
            with self._lock:
                others = tuple(each for each in self.all() if each.patient != patient)
                if not is_on and not patient.issuer:
                    others = tuple(e for e in others if e.patient != replace(patient, issuer=own))
                if not is_on and others == self.all():
                    raise LocalFault(
                        "This patient has not opted out.",
                        "`meshpacs patient opt-out --list` shows who has.",
                    )
                if len(others) >= MAX_OPT_OUTS:
                    raise LocalFault("{n} patients have opted out.", "End an old one.").format(
                        n=len(others)
                    )
                if is_on != (others != self.all()):
                    self._file.write(_Document((*others, entry) if is_on else others))

        await trio.to_thread.run_sync(write)

    async def withheld(self, to: Recipient) -> Collection[str]:
        """The rule of the gate. Treatment is not affected."""
        if not isinstance(to, CollectionReader):
            return ()
        return await self._context.executor.read(self.studies)

    def studies(self) -> frozenset[str]:
        """The studies of all patients who have opted out. For worker threads."""
        (begun, ended), entries = self._context.archive.transactions, self.all()
        key, (known, studies) = (entries, self._links.all(), ended), self._studies
        if key != known or begun != ended:
            studies = self.studies_of([each.patient for each in entries])
            self._studies = key, studies
        return studies

    def ids_of(self, patients: Collection[PatientId]) -> set[PatientId]:
        """These Patient IDs, and those that are linked with them. For worker threads."""
        issuer, archive = self._context.config.config.issuer, self._context.archive
        anywhere = {each.number for each in patients if not each.issuer}
        known = {*patients, *(each.patient for each in archive.patient_studies(anywhere))}
        return known.union(
            *(self._links.linked_ids(PatientId(e.number, e.issuer or issuer)) for e in known)
        )

    def studies_of(self, patients: Collection[PatientId]) -> frozenset[str]:
        """The studies of these patients, also by a former Patient ID. For worker threads."""
        ids, issuer = self.ids_of(patients), self._context.config.config.issuer
        return frozenset(
            each.study_uid
            for each in self._context.archive.patient_studies({each.number for each in ids})
            for one in ("", each.patient.issuer or issuer)
            if PatientId(each.patient.number, one) in ids
        ).union(*map(self._links.linked_studies, ids))
