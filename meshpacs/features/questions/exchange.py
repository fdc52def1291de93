"""`QuestionExchange`: keeps each question equal at its two clinics (PROTOCOL 18).

A node repeats its message until the other one acknowledges it, and acknowledges only what is on its
disk. A repeated message changes nothing, so a question arrives once. Current questions are also
repeated every hour and over a new link, as either node may have been restored from a backup.

An undelivered question is given up after 30 days. A restored receiver gets current questions back,
but not its lost answers. A restored sender gets answers back, but not its lost questions.
"""

from collections.abc import Callable
from functools import partial
from math import inf

import trio

from meshpacs.common import limits
from meshpacs.common.backoff import Backoff
from meshpacs.common.errors import PeerFault
from meshpacs.common.ids import NodeId
from meshpacs.common.structs import Component, Mutable, field, replace
from meshpacs.common.workers import Worker
from meshpacs.features.questions.rules import QuestionRules
from meshpacs.features.questions.store import QuestionStore, StoredQuestion
from meshpacs.features.reports.submissions import Submissions
from meshpacs.mesh.protocol.messages import (
    QuestionAnswer,
    QuestionNoted,
    QuestionRefusal,
    QuestionState,
    SendQuestion,
    UpdateQuestion,
)
from meshpacs.mesh.signed_notes.study_notes import END_OF_TIME_S
from meshpacs.mesh.transport.link import Link
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.member_requests import NoAnswer, ask_members, request
from meshpacs.node.core.repeated_contacts import RepeatedContacts
from meshpacs.node.decisions.node_decisions import NodeDecisions
from meshpacs.node.readers.grants import GRANT_S
from meshpacs.node.restored.awaited_notes import AwaitedNotes
from meshpacs.node.restrictions.confined import ConfinedStudies
from meshpacs.query.delivery import is_uid

ID_BYTES = 16

POLL_S = 2.0
"""Seconds until a new link to a member is noticed."""

RETRY_S = 30.0
"""Seconds until an unacknowledged message is repeated."""

REPEAT_S = 3600.0
"""Seconds until an acknowledged message is repeated."""

CONTACT_S = 60.0
"""Seconds for one contact. The next one continues where it has ended."""


class _Repetition(Mutable):
    """The repetition of the acknowledged messages to one member."""

    began_s: float = -inf
    unrepeated: set[bytes] = field(default_factory=set)


class QuestionExchange(Component):
    _context: NodeContext
    _store: QuestionStore
    _rules: QuestionRules
    _confined: ConfinedStudies
    _submissions: Submissions
    _on_news: Callable[[], None]
    _decisions: NodeDecisions
    _awaited_notes: AwaitedNotes

    def __post_init__(self) -> None:
        self.refusals: dict[bytes, QuestionRefusal] = {}
        """By question, why the other clinic has refused its last message."""
        self._repetitions: dict[NodeId, _Repetition] = {}
        """One for each member with which this clinic has questions."""
        self._receiving = trio.Lock()
        self.worker = Worker(
            "question_messages", self._contact_due, POLL_S, on_stop=self._store.file.close
        )
        self._contacts = RepeatedContacts(
            self._context, self.worker, self._contact, Backoff(RETRY_S, RETRY_S)
        )
        self._context.requests.serve(SendQuestion, self._receive)
        self._context.requests.serve(UpdateQuestion, self._receive_update)

    async def start(self) -> None:
        """Read the questions. Call it before members are served."""
        await self._store.load()
        for question in self._store:
            self.contact(question.peer)
            if question.confined and not question.is_sent:
                # Set again, since the table of decisions may have been lost.
                await self._confined.set(question.peer, question.confined, question.confined)

    def is_blocked(self, peer: NodeId) -> bool:
        return peer in self._context.own_reader_lists()[1]

    def contact(self, peer: NodeId) -> trio.Event:
        """Send a member its unacknowledged messages. The event is set after that attempt."""
        self._repetitions.setdefault(peer, _Repetition())
        return self._contacts.start(peer)

    async def apply_decisions(self, question_id: bytes) -> StoredQuestion:
        """Remove, withdraw or change a question as the decisions about its studies demand."""
        while True:
            old = self._store.by_id[question_id]
            if (new := await self._context.executor.read(self._rules.applied, old)) is old:
                return old
            await self._store.change(question_id, partial(_replaced, old, new))
            self.contact(old.peer)

    # ------------------------------------------------------------ sending

    def must_wait(self) -> bool:
        """Whether this node sends no question yet, because it was restored."""
        return self._awaited_notes.is_waiting()

    async def _contact_due(self) -> None:
        peers = self._repetitions.keys() & self._context.other_archives()
        self._contacts.start_due(sorted(peers), every_s=RETRY_S)

    async def _contact(self, peer: NodeId) -> bool:
        if peer not in self._context.other_archives():
            return True
        while not await self._decisions.settled():
            await trio.sleep(POLL_S)
        questions = [question for question in self._store if question.peer == peer]
        repetition = self._repetitions[peer]
        is_new_link = self._contacts.has_new_link(peer, repetition.began_s)
        if is_new_link or trio.current_time() >= repetition.began_s + REPEAT_S:
            repetition.began_s = trio.current_time()
            now_s = self._context.clock.wall_s()
            repetition.unrepeated = {
                question.id for question in questions if not question.is_expired(now_s)
            }
        due = [
            question
            for question in questions
            if not question.is_told or question.id in repetition.unrepeated
        ]
        due.sort(
            key=lambda stored: (stored.is_told, not stored.question.is_urgent, stored.stored_s)
        )

        async def tell_all(link: Link) -> None:
            for question in due:
                if question.is_told and peer in self._contacts.queued:
                    return  # news must not wait for repetitions
                await self._tell(link, await self.apply_decisions(question.id))
                repetition.unrepeated.discard(question.id)

        connections = self._context.connections
        asked = [peer] if due else []
        results = await ask_members(connections, asked, tell_all, CONTACT_S, "question_waits")
        if results.get(peer) is NoAnswer.UNSUPPORTED:
            self.refusals |= {question.id: QuestionRefusal.UNSUPPORTED for question in due}
        return results.get(peer) is not NoAnswer.SILENT

    async def _as_told(self, stored: StoredQuestion) -> StoredQuestion:
        """A question as it is sent to the other clinic.

        Its answers are left out while one of their reports is still on its way to the owner. So the
        report of an answered question can be read, even if this node is off by then.
        """
        reports = {uid for answer in stored.answers for uid in answer.reports}
        waiting = await self._submissions.store.signed() if reports and not stored.is_sent else ()
        if any(row.report.uid in reports and not row.report.refusal for row in waiting):
            return replace(stored, state=QuestionState.OPENED, answers=())
        return stored

    async def _tell(self, link: Link, told: StoredQuestion) -> None:
        if not told.is_ended and self._rules.is_hidden(told):
            return
        if await self._as_told(told) is not told:
            await self._submissions.worker.catch_up()
            told = await self._as_told(told)
        message: SendQuestion | UpdateQuestion = _update_of(told)
        if told.is_sent and not told.is_ended:
            is_late = told.is_open and told.is_expired(self._context.clock.wall_s())
            if (is_late and not told.gives_grant) or self.is_blocked(told.peer):
                await self._store.change(told.id, StoredQuestion.withdrawn)
                self.contact(told.peer)
                return
            if self.must_wait():
                return
            message = SendQuestion(told.question, told.state, told.confined)
        noted = await request(link, message, QuestionNoted)
        self.refusals[told.id] = noted.refusal
        if noted.refusal in (QuestionRefusal.NONE, QuestionRefusal.UNKNOWN):
            await self._merge(told.id, noted.state, noted.answers)
            await self._store.change(told.id, partial(_acknowledged, told))
            self._on_news()

    # ------------------------------------------------------------ receiving

    async def _receive(self, peer: NodeId, message: SendQuestion) -> QuestionNoted:
        """Store a question, unless it is known. Raises `PeerFault` if it is malformed."""
        question = message.question
        now_s = self._context.clock.wall_s()
        state = max(message.state, QuestionState.DELIVERED)
        new = StoredQuestion(question, peer, is_sent=False, stored_s=now_s, state=state)
        _check_question(new)
        if new.is_open:
            new = replace(new, is_alerted=False, unfetched=new.study_uids)
        async with self._receiving:
            known = self._store.by_id.get(question.id)
            if known is not None and (known.peer != peer or known.is_sent):
                return QuestionNoted(QuestionRefusal.UNKNOWN)
            if known is None and (refusal := await self._refusal(new)):
                return QuestionNoted(refusal)
            uids = (known or new).study_uids
            confined = tuple(uid for uid in uids if uid in message.confined)
            await self._confined.set(peer, uids, confined)
            await self._store.add(replace(new, confined=confined))
            await self._store.change(new.id, partial(replace, confined=confined))
        if known is None:
            self.contact(peer)  # its acknowledgement shows that the grant has begun
        return await self._merge(question.id, message.state, ())

    async def _refusal(self, new: StoredQuestion) -> QuestionRefusal:
        if self.is_blocked(new.peer):
            return QuestionRefusal.BLOCKED
        received = (
            question
            for question in self._store
            if question.peer == new.peer and not question.is_sent
        )
        recent = [question for question in received if new.stored_s - question.stored_s < GRANT_S]
        is_full = sum(question.is_open for question in recent) >= limits.MAX_OPEN_QUESTIONS
        if (is_full and new.is_open) or len(recent) >= limits.MAX_QUESTIONS_A_MONTH:
            return QuestionRefusal.TOO_MANY
        # Not removed for good: this node may not have heard yet that the decision has ended.
        is_erased = partial(self._rules.is_erased, new.question, or_restricted=True)
        if await self._context.executor.read(is_erased):
            return QuestionRefusal.ERASED
        return QuestionRefusal.NONE

    async def _receive_update(self, peer: NodeId, message: UpdateQuestion) -> QuestionNoted:
        async with self._receiving:  # a withdrawal must not overtake its question
            known = self._store.by_id.get(message.id)
            await self._confined.set(peer, message.released, ())
        if known is None or known.peer != peer:
            return QuestionNoted(QuestionRefusal.UNKNOWN)
        return await self._merge(message.id, message.state, message.answers)

    async def _merge(
        self, question_id: bytes, state: QuestionState, answers: tuple[QuestionAnswer, ...]
    ) -> QuestionNoted:
        """Store the other clinic's state of a question, and return this clinic's state."""
        _check_answers(answers)
        now_s = self._context.clock.wall_s()

        def merged(old: StoredQuestion) -> StoredQuestion:
            if old.is_ended:
                return old
            if state is QuestionState.REMOVED:
                return replace(old.withdrawn() if old.is_sent else old.removed(), is_told=True)
            new = old.advanced(state, answers if old.is_sent else (), now_s)
            new = replace(new, answers=new.answers[: limits.MAX_QUESTION_ANSWERS])
            has_news = new.answers != old.answers
            return replace(new, is_seen=False, is_alerted=False) if has_news else new

        update = _update_of(await self._as_told(await self._store.change(question_id, merged)))
        self._on_news()
        return QuestionNoted(QuestionRefusal.NONE, update.state, update.answers)


def _replaced(old: StoredQuestion, new: StoredQuestion, present: StoredQuestion) -> StoredQuestion:
    """Return `new`, unless the stored question has changed since it was `old`."""
    return new if present == old else present


def _acknowledged(told: StoredQuestion, present: StoredQuestion) -> StoredQuestion:
    """Mark a question as acknowledged, unless it was changed here while `told` was on its way."""

    def news(question: StoredQuestion) -> object:
        return (question.is_ended, question.confined) if question.is_sent else _update_of(question)

    return replace(present, is_told=True) if news(present) == news(told) else present


def _update_of(stored: StoredQuestion) -> UpdateQuestion:
    state = QuestionState.REMOVED if stored.is_ended else stored.state
    if not stored.is_sent:
        return UpdateQuestion(stored.id, state, stored.answers)
    known = () if stored.state is QuestionState.WAITING else stored.study_uids
    return UpdateQuestion(stored.id, state, (), tuple(u for u in known if u not in stored.confined))


def _fits(text: bytes, user: str, at_s: int, uids: tuple[str, ...]) -> bool:
    return (
        len(text.decode(errors="replace")) <= limits.MAX_QUESTION_CHARACTERS
        and len(user) <= limits.MAX_NAME_CHARACTERS
        and at_s < END_OF_TIME_S - GRANT_S
        and len(uids) <= limits.MAX_QUESTION_STUDIES
        and all(map(is_uid, uids))
    )


def _check_question(new: StoredQuestion) -> None:
    question = new.question
    fits = _fits(question.text, question.user, question.sent_s, new.study_uids)
    if not fits or len(new.id) != ID_BYTES or not new.study_uids or new.is_ended:
        raise PeerFault("Its question is malformed.")


def _check_answers(answers: tuple[QuestionAnswer, ...]) -> None:
    fit = all(_fits(answer.text, answer.user, answer.at_s, answer.reports) for answer in answers)
    if not fit or len(answers) > limits.MAX_QUESTION_ANSWERS:
        raise PeerFault("Its answers to a question are malformed.")
