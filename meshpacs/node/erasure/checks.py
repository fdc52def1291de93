from collections import Counter
from collections.abc import Collection, Iterator, Sequence

from meshpacs.common.ids import SECOND, Micros, NodeId
from meshpacs.common.phrases import counted, phrase
from meshpacs.common.problem_kinds import ProblemKind, ProblemKinds
from meshpacs.common.problems import Health, Problem
from meshpacs.dataset.dates import DAY_US
from meshpacs.mesh.signed_notes.study_notes import STOPPABLE_S
from meshpacs.node.core.checks import day_of
from meshpacs.node.erasure.views import ErasureView
from meshpacs.node.study_state.views import ReceiptState


def erasure_problems(
    erasures: Sequence[ErasureView],
    own: NodeId,
    away: Collection[NodeId],
    now_us: Micros,
    *,
    is_founder: bool,
    kinds: ProblemKinds,
) -> Iterator[Problem]:
    waiting = sum(erasure.studies for erasure in erasures if erasure.state == "waiting")
    if waiting:
        yield Problem(
            Health.DEGRADED if is_founder else Health.FINE,
            phrase(
                "{erasures} for the founding clinic's approval, as there were more than 20 in an "
                "hour.",
                erasures=counted(
                    waiting,
                    "erasure or restriction waits",
                    "erasures or restrictions wait",
                ),
            ),
            "`meshpacs erase --list` shows them. Approve each there with --approve, or --stop it. "
            "After the theft of a key, run `meshpacs erase --stop-all CLINIC`.",
        )
    applying = [erasure for erasure in erasures if erasure.state == "applies"]
    if held := [erasure for erasure in applying if erasure.held_by]:
        names = ", ".join(sorted({name for erasure in held for name in erasure.held_by}))
        yield Problem(
            Health.FINE,
            "{names} has a legal hold on {studies} with erased or restricted copies: these stay "
            "hidden, and are not deleted.",
            "`meshpacs hold --list` shows the legal holds.",
        ).format(names=names, studies=counted(len(held), "study", "studies"))
    yield from _shown_parts(applying, own, now_us)
    yield from _unfinished(applying, own, away, now_us, kinds)


def _unfinished(
    erasures: Sequence[ErasureView],
    own: NodeId,
    away: Collection[NodeId],
    now_us: Micros,
    kinds: ProblemKinds,
) -> Iterator[Problem]:
    """Report each member that has not heard of these erasures, or not hidden or deleted a copy."""
    times: dict[tuple[NodeId, str, ReceiptState], list[Micros]] = {}
    for erasure in erasures:
        must_stay_hidden = bool(erasure.held_by) or now_us < erasure.delete_us
        for receipt in erasure.receipts:
            if receipt.state is ReceiptState.HIDDEN and must_stay_hidden:
                continue
            member = receipt.node, receipt.name, receipt.state
            times.setdefault(member, []).extend([receipt.at_us or erasure.at_us] * erasure.studies)
    for (node, name, state), since in times.items():
        if state not in UNFINISHED:
            continue
        most_us, what, remedy = UNFINISHED[state]
        overdue = now_us - min(since) > most_us
        if overdue or state is not ReceiptState.HIDDEN:  # being hidden during the week is normal
            problem = Problem(
                Health.DEGRADED if overdue and node not in away else Health.FINE,
                "{which} {what}: {studies}, since {day}.",
                remedy,
            ).format(
                which=phrase("This node") if node == own else name,
                what=what,
                studies=counted(len(since), "study", "studies"),
                day=day_of(min(since)),
            )
            if node != own:
                kinds.mark(ProblemKind.HOLDER, [problem], about=node)
            yield problem


def _shown_parts(erasures: Sequence[ErasureView], own: NodeId, now_us: Micros) -> Iterator[Problem]:
    """Report clinics that share own instances of a study which another clinic has withdrawn.

    Each clinic decides on its own instances, so this warns only there, and only for a week.
    """
    times: dict[tuple[NodeId, str], list[Micros]] = {}
    for erasure in erasures:
        for receipt in erasure.receipts:
            if receipt.shows_own_part:
                times.setdefault((receipt.node, receipt.name), []).append(receipt.at_us)
    for (node, name), since in times.items():
        is_new = now_us - max(since) < STOPPABLE_S * SECOND
        yield Problem(
            Health.DEGRADED if node == own and is_new else Health.FINE,
            "{which} still shares its own part of {studies} that the patient has had restricted "
            "or erased elsewhere.",
            "`meshpacs erase --list` names the studies. The clinic that has received these "
            "instances can restrict the patient, or erase them.",
        ).format(
            which=phrase("This node") if node == own else name,
            studies=counted(len(since), "study", "studies"),
        )


def returned_studies(erasures: Sequence[ErasureView]) -> Iterator[Problem]:
    """Report the senders of the erased studies that wait for an administrator's decision."""
    senders = Counter[str]()
    for erasure in erasures:
        if erasure.returned and erasure.returned.withheld:
            senders.update(erasure.returned.senders)
    for sender, count in sorted(senders.items()):
        yield Problem(
            Health.DEGRADED,
            "{name} has sent {studies} again after the erasure. Nobody sees the images until you "
            "decide.",
            "`meshpacs erase --list` names them. Erase each again, or accept it with `meshpacs "
            "erase STUDY_UID --keep`.",
        ).format(name=sender, studies=counted(count, "study", "studies"))


UNFINISHED = {
    ReceiptState.OPEN: (
        STOPPABLE_S * SECOND + DAY_US,
        phrase("is not known to have heard that studies were erased or restricted"),
        phrase(
            "It hides its copies once it reaches a clinic that has heard. If it does not return, "
            "revoke it."
        ),
    ),
    ReceiptState.POSTPONED: (
        DAY_US,
        phrase("could not hide copies of erased or restricted studies yet"),
        phrase("It tries again by itself. The log of that node says why."),
    ),
    ReceiptState.HIDDEN: (
        STOPPABLE_S * SECOND + DAY_US,
        phrase("has not deleted its hidden copies of erased or restricted studies"),
        phrase(
            "Its node is off, its clock is wrong, or the owner has not confirmed that it has them."
        ),
    ),
}
"""For each unfinished step: the time after which it is a problem, and the text."""
