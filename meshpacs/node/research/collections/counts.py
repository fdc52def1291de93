"""Counts of cohorts: how many patients match at each clinic, without saying who (PROTOCOL 16.1)."""

import hashlib
import hmac
import re
import sqlite3
from datetime import UTC, datetime
from functools import partial

import trio

from meshpacs.common.errors import LocalFault, MeshError, PeerFault
from meshpacs.common.ids import NodeId
from meshpacs.common.limits import MAX_COUNTS_A_MONTH
from meshpacs.common.members import Role
from meshpacs.common.phrases import phrase
from meshpacs.dataset.attributes import tag_of
from meshpacs.mesh.protocol.messages import Count, WantCount
from meshpacs.mesh.transport.link import Link
from meshpacs.node.audit.messages import Event
from meshpacs.node.core.member_requests import NoAnswer, ask_members, request
from meshpacs.node.research.collections.cohorts import Cohorts
from meshpacs.node.research.collections.registry import Registry
from meshpacs.node.research.collections.views import CountView
from meshpacs.query.text import parse_text, terms_of
from meshpacs.query.typed_text import clean_text

NOISE = 5
STEP = 10
"""Counts are rounded to this, and smaller ones are hidden."""

COUNT_S = 30.0

TECHNIQUE = {
    0x0008_0016, 0x0008_0060, 0x0008_0070, 0x0008_1090, 0x0018_0015, 0x0018_0020, 0x0018_0021,
    0x0018_0023, 0x0018_0050, 0x0018_0060, 0x0018_0080, 0x0018_0081, 0x0018_0082, 0x0018_0087,
    0x0018_0088, 0x0018_1151, 0x0018_1164, 0x0018_1210, 0x0018_1314, 0x0018_5100, 0x0018_5101,
    0x0020_0060, 0x0020_0062, 0x0028_0004, 0x0028_0008, 0x0028_0010, 0x0028_0011, 0x0028_0030,
    0x0028_0101, 0x0010_0040,
}  # fmt: skip
"""Attributes that may have any value in a query; the last is Patient's Sex."""

DESCRIPTIONS = {
    0x0008_0008,
    0x0008_0104,
    0x0008_1030,
    0x0008_103E,
    0x0018_0010,
    0x0018_1030,
    0x0040_A160,
}
"""Attributes with text, for which the rule for words without an attribute holds."""

AGE = 0x0010_1010

WHOLE = {
    tag_of("StudyDate"): (
        r"\d{4}",
        r"\d{4}",
        phrase("StudyDate takes whole years: StudyDate:2018..2024."),
    ),
    AGE: (
        r"0*[1-9]?0Y?",
        r"0*[1-8]?9Y?",
        phrase("PatientAge takes decades up to 90: PatientAge:40..59."),
    ),
}
"""Range attributes, with the pattern that both ends of a range must match."""


def check_terms(text: str) -> set[str]:
    """Check that a query cannot single out a patient. Returns the words that must be frequent.

    Raises:
        LocalFault: it can, or has a mistake.
    """
    words: set[str] = set()
    for term in terms_of(parse_text(text)):
        if term.tag in WHOLE:
            *patterns, remedy = WHOLE[term.tag]
            ends = (term.low, term.high) if term.low or term.high else (" ".join(term.words),) * 2
            pairs = zip(patterns, ends, strict=True)
            if term.is_prefix or not all(not end or re.fullmatch(p, end) for p, end in pairs):
                raise LocalFault("In a cohort, {remedy}").format(remedy=remedy)
        elif term.tag is None or term.tag in DESCRIPTIONS:
            if term.is_prefix or term.low or term.high:
                raise LocalFault(
                    "A cohort takes only whole words.", "Write (pneumonia OR pneumothorax)."
                )
            words.update(term.words)
        elif term.tag not in TECHNIQUE:
            raise LocalFault(
                "A cohort cannot be chosen by the attribute {tag:08X}.",
                "Use words, technique, sex, decades of age and years; docs/research.md lists them.",
            ).format(tag=term.tag)
    return words


def blurred(patients: set[str], secret: bytes) -> int:
    """The number with noise, rounded; 0 if it is small. The same patients give the same noise."""
    digest = hmac.digest(secret, "\0".join(sorted(patients)).encode(), "sha256")
    noisy = len(patients) + int.from_bytes(digest[:8]) % (2 * NOISE + 1) - NOISE
    return 0 if noisy < STEP else (noisy + STEP // 2) // STEP * STEP


class Counts:
    """Asks for counts, and answers those whom `research.count_for` names."""

    def __init__(self, registry: Registry, cohorts: Cohorts) -> None:
        self._registry = registry
        self._context = registry.shared.context
        self._cohorts = cohorts

    async def ask(self, text: str) -> list[CountView]:
        """The answer of each other clinic.

        Raises:
            LocalFault: no clinic would answer this query.
        """
        check_terms(text := clean_text(text))
        context, outdated = self._context, self._context.outdated_members()
        answers = await ask_members(
            context.connections,
            [node for node in context.other_archives() if node not in outdated],
            partial(request, message=WantCount(text), answer_type=Count),
            COUNT_S,
            "count_unheard",
        )

        def view(node: NodeId) -> CountView:
            name, answer = context.name_of(node), answers.get(node, NoAnswer.UNSUPPORTED)
            if isinstance(answer, NoAnswer):
                is_old = answer is NoAnswer.UNSUPPORTED
                return CountView(name, "unsupported" if is_old else "unreachable")
            if answer.refusal:
                return CountView(name, "refused", reason=answer.refusal[:200])
            return CountView(name, "answered", answer.patients, answer.left, answer.is_partial)

        return sorted(map(view, context.other_archives()), key=lambda each: each.clinic)

    async def serve(self, link: Link) -> None:
        """Answer the one request of a link."""
        message = await link.receive()
        if not isinstance(message, WantCount):
            raise PeerFault("It has not asked for a count.")
        try:
            answer = await self._count(link.peer, message.text)
        except LocalFault as refusal:
            answer = Count(refusal=refusal.what)
        except MeshError:  # the text may name files of this host
            answer = Count(refusal="It cannot search its archive now.")
        await link.send(answer)
        with trio.move_on_after(COUNT_S):
            await link.receive()  # the asker closes the link

    async def _count(self, asker: NodeId, text: str) -> Count:
        context, allowed = self._context, self._context.config.config.research_count_for
        member = context.roster.members().get(asker)
        if (
            member is None
            or member.role not in (Role.MEMBER, Role.RESEARCHER)
            or not ("*" in allowed or context.is_listed(asker, allowed))
        ):
            raise LocalFault("Its administrator has not named this node in research.count_for.")
        words = check_terms(text)
        month = f"{datetime.fromtimestamp(context.clock.wall_s(), UTC):%Y-%m}"
        left = await self._registry.store.do(partial(_use_one, asker, month))
        secret = context.stored_identity.identity.sign(
            b"meshpacs/noise/1", context.roster.mesh, b""
        )

        def count() -> Count:
            index, cohorts = context.archive.text, self._cohorts
            is_partial = index.prepare_search() > 0
            found = cohorts.matching(text, rare=words - index.frequent(words)).values()
            patients = {str(cohorts.identity(each)) for each in found}
            return Count(blurred(patients, hashlib.sha256(secret).digest()), left, is_partial)

        answer = await context.executor.read(count)
        told = f"about {answer.patients}" if answer.patients else f"fewer than {STEP}"
        detail = f"counted {told} patients for: {text}"
        self._registry.shared.audit.note(
            Event.QUERIED, clinic=context.name_of(asker), detail=detail
        )
        return answer


def _use_one(asker: NodeId, month: str, con: sqlite3.Connection) -> int:
    """Use one count of the asker's quota, which prevents averaging out noise; return the rest."""
    con.execute("DELETE FROM counts WHERE month < ?", (month,))
    con.execute("INSERT OR IGNORE INTO counts VALUES (?, ?, 0)", (asker, month))
    con.execute("UPDATE counts SET used = used + 1 WHERE asker = ?", (asker,))
    (used,) = con.execute("SELECT max(used) FROM counts WHERE asker = ?", (asker,)).fetchone()
    if used > MAX_COUNTS_A_MONTH:
        raise LocalFault("This node has had its {limit} counts of this month.").format(
            limit=MAX_COUNTS_A_MONTH
        )
    return int(MAX_COUNTS_A_MONTH - used)
