"""`QuestionStore`: the sent and received questions, in memory and in `questions.sqlite`.

Every change is durable before it shows. The grants and the audit entries follow from the changes
here, so they cannot disagree with the questions. A removed question keeps its id, so that a
repeated message or the other clinic's restore does not bring it back.
"""

from collections.abc import Callable, Iterator

import msgspec
import trio

from meshpacs.common.acting_user import ActingUser
from meshpacs.common.ids import NodeId
from meshpacs.common.structs import Component, Frozen, replace
from meshpacs.mesh.protocol.messages import Question, QuestionAnswer, QuestionState
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.audit.messages import Event
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.hooks import StudyRequest
from meshpacs.node.core.sqlite_store import SqliteStore
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.readers.grants import Grant, Grants, QuestionGrant, Reason

SCHEMA = "CREATE TABLE IF NOT EXISTS questions (id BLOB PRIMARY KEY, document BLOB NOT NULL);"


class StoredQuestion(Frozen):
    """A question as one of its two clinics knows it."""

    question: Question
    peer: NodeId
    is_sent: bool
    stored_s: int
    state: QuestionState
    answers: tuple[QuestionAnswer, ...] = ()
    renewed_s: int = 0
    """The time of the first answer, if the grant still lasted then."""
    is_withdrawn: bool = False
    """Whether the question is withdrawn. The sender keeps it, and the receiver must remove it."""
    is_told: bool = False
    """Whether the other clinic has acknowledged this node's last change."""
    is_seen: bool = True
    """False if the sender's users have not opened the question's last answer."""
    is_alerted: bool = True
    unfetched: tuple[str, ...] = ()
    confined: tuple[str, ...] = ()
    """The studies without a recorded consent."""
    consent_of: tuple[str, ...] = ()
    """If the sender has confirmed a consent: the Patient ID that each study had then."""
    patients: tuple[tuple[StudyPatient, ...], ...] = ()
    """At the sender, until it is withdrawn: the patients of each study."""

    @property
    def id(self) -> bytes:
        return self.question.id

    @property
    def study_uids(self) -> tuple[str, ...]:
        return tuple(study.study_uid for study in self.question.studies)

    @property
    def is_open(self) -> bool:
        return self.state <= QuestionState.OPENED and not self.is_withdrawn

    @property
    def is_new(self) -> bool:
        """Whether nobody here has opened the question, or its last answer."""
        return not self.is_seen if self.is_sent else self.state is QuestionState.DELIVERED

    @property
    def is_ended(self) -> bool:
        return self.state is QuestionState.REMOVED or self.is_withdrawn

    @property
    def grant(self) -> Grant:
        return Grant(Reason.QUESTION, self.renewed_s or self.question.sent_s)

    @property
    def gives_grant(self) -> bool:
        """Whether the question grants its receiver access to the studies.

        It does not before its delivery, because the receiver must first know which studies it may
        not pass on.
        """
        without = QuestionState.WAITING, QuestionState.DECLINED
        return self.state not in without and not self.is_ended

    def is_expired(self, now_s: int) -> bool:
        return self.grant.age(now_s) >= 1

    def advanced(
        self, state: QuestionState, answers: tuple[QuestionAnswer, ...], now_s: int
    ) -> "StoredQuestion":
        """Merge another state into the question: the later state wins, and all answers are kept.

        Order and repetition do not matter.
        """
        becomes_answered = state == QuestionState.ANSWERED and self.state < state
        renews = becomes_answered and not self.is_expired(now_s)
        return replace(
            self,
            state=max(self.state, state),
            answers=tuple(dict.fromkeys((*self.answers, *answers))),
            renewed_s=now_s if renews else self.renewed_s,
        )

    def withdrawn(self) -> "StoredQuestion":
        if self.is_ended:
            return self
        return replace(self, is_withdrawn=True, is_told=False, patients=())

    def removed(self) -> "StoredQuestion":
        empty = Question(self.id, (), b"", is_urgent=False, user="", sent_s=0)
        return StoredQuestion(empty, self.peer, self.is_sent, self.stored_s, QuestionState.REMOVED)


class QuestionStore(Component):
    _context: NodeContext
    _grants: Grants
    _audit: AuditLog

    def __post_init__(self) -> None:
        self.file = SqliteStore(self._context.home.questions, SCHEMA, "PRAGMA secure_delete = ON")
        self.by_id: dict[bytes, StoredQuestion] = {}
        self._changing = trio.Lock()

    def __iter__(self) -> Iterator[StoredQuestion]:
        return iter(list(self.by_id.values()))

    async def load(self) -> None:
        if self.file.exists:
            for (document,) in await self.file.execute("SELECT document FROM questions"):
                self._show(msgspec.msgpack.decode(document, type=StoredQuestion))

    async def add(self, new: StoredQuestion) -> StoredQuestion:
        """Store a question unless its id is known. Returns the one that has the id."""
        async with self._changing:
            if new.id not in self.by_id:
                await self._write(new)
                for uid in new.study_uids if new.is_open else ():
                    await self._context.events.asked_about.tell(StudyRequest(uid))
            return self.by_id[new.id]

    async def change(
        self, question_id: bytes, change: Callable[[StoredQuestion], StoredQuestion]
    ) -> StoredQuestion:
        """Apply a function to a question's present value, and return the result."""
        async with self._changing:
            if (new := change(old := self.by_id[question_id])) != old:
                await self._write(new)
            return new

    async def _write(self, new: StoredQuestion) -> None:
        old = self.by_id.get(new.id)
        document = msgspec.msgpack.encode(new)
        await self.file.execute("REPLACE INTO questions VALUES (?, ?)", new.id, document)
        self._show(new)
        self._note(old, new)
        await self._audit.write()
        if new.state is QuestionState.REMOVED:
            await self.file.empty_log()

    def _show(self, new: StoredQuestion) -> None:
        node = self._context.node
        uids = self.by_id.get(new.id, new).study_uids
        sender, reader = (node, new.peer) if new.is_sent else (new.peer, node)
        grant = QuestionGrant(sender, new.grant, has_consent=bool(new.consent_of))
        self._grants.set_question(new.id, reader, uids, grant if new.gives_grant else None)
        self.by_id[new.id] = new

    def _note(self, old: StoredQuestion | None, new: StoredQuestion) -> None:
        """Write a change into the audit log, without its text."""
        clinic = self._context.name_of(new.peer)

        def note(what: str, user: str = "", *, is_remote: bool = False) -> None:
            detail = f"question {'to' if new.is_sent else 'from'} {clinic}: {what}"
            acting = ActingUser(user or clinic) if is_remote else None
            for uid in (old or new).study_uids:
                self._audit.note(
                    Event.CONSULTED,
                    uid,
                    clinic=clinic if is_remote else "",
                    user=acting,
                    detail=detail,
                )

        if old is None:
            what = "sent, with the patient's consent" if new.consent_of else "sent"
            note(what, new.question.user, is_remote=not new.is_sent)
        elif new.is_ended and (new.state, new.is_withdrawn) != (old.state, old.is_withdrawn):
            note("withdrawn" if new.is_withdrawn else "removed")
        elif (new.state, new.answers) != (old.state, old.answers):
            user = new.answers[-1].user if new.answers else ""
            note(new.state.name.lower(), user, is_remote=new.is_sent)
