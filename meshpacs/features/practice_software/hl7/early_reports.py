"""`EarlyReports`: tries refused reports again when a study of their patient arrives or changes."""

from collections.abc import Iterable
from contextlib import suppress

from meshpacs.common.acting_user import ActingUser, act_for
from meshpacs.common.errors import LocalFault
from meshpacs.common.workers import Worker
from meshpacs.features.practice_software.hl7.departments import apply_kept_orders
from meshpacs.features.practice_software.hl7.receiver import Receiver
from meshpacs.features.practice_software.studies import messages_about
from meshpacs.node.core.study_changes import POLL_S, Changed, StudyChanges
from meshpacs.node.patients.person import patient_in
from meshpacs.node.service import NodeService
from meshpacs.node.worklist.refused_messages import RefusedMessage


class EarlyReports:
    """Retries the refused reports.

    It tries all of them at the start, as their images may have arrived just before a stop. The
    kept orders of imaging departments go first, since a report may name one.
    """

    def __init__(self, node: NodeService, receiver: Receiver) -> None:
        self._node = node
        self._receiver = receiver
        changes = StudyChanges(node.context.executor, self._retry_for)
        self.worker = Worker("early_reports", changes.poll, POLL_S, prepare=self._retry_all)

    async def _retry_all(self) -> None:
        await apply_kept_orders(self._node.practice_store)
        await self._retry(await self._receiver.refused_reports())

    async def _retry_for(self, changed: Changed) -> None:
        if changed and (waiting := await self._receiver.refused_reports()):
            context = self._node.context
            studies = await context.executor.read(context.archive.study_patients, list(changed))
            patients = {patient_in(r) for study in studies.values() for r in study.records}
            numbers = {
                alias.number
                for patient in patients
                for alias in self._node.decisions.known_as(patient)
            }
            await self._retry(await messages_about(self._node.practice_store, waiting, numbers))

    async def _retry(self, messages: Iterable[RefusedMessage]) -> None:
        for message in messages:
            act_for(ActingUser(f"HL7 {message.source.application}".strip(), ""))
            with suppress(LocalFault):  # it goes on waiting, with this reason
                await self._node.practice_store.refused.retry(message.name)
