"""Collects what waits for a role, from the stores of the features. It asks no other clinic."""

from collections.abc import Mapping, Sequence

from meshpacs.common.problems import Problem
from meshpacs.common.structs import Frozen, replace
from meshpacs.features.forwarding.views import StudyView
from meshpacs.features.practice_software import waiting
from meshpacs.features.practice_software.model.results import ResultState, ResultView
from meshpacs.features.whole_node import WholeNode
from meshpacs.node.corrections.dismissals import key_of
from meshpacs.node.corrections.disputed_studies import Dispute
from meshpacs.node.erasure.views import ErasureView
from meshpacs.node.rejections.rejections import RejectionView
from meshpacs.node.worklist.announced_changes import Proposal
from meshpacs.node.worklist.refused_messages import RefusedMessage
from meshpacs.web.page.settings.modalities import count_unapproved
from meshpacs.web.page.todo.doubtful_patients import (
    Doubt,
    contradicted_orders,
    doubtful_patients,
    mixed_studies,
    studies_with_changed_patient,
)
from meshpacs.web.users import UserRole


class Doubts(Frozen):
    """The doubts about this clinic's patients that nobody has dismissed."""

    mixed: Sequence[Doubt]
    changed: Sequence[Doubt]
    """The studies of one person in which the name or birth date changes."""
    shared_ids: Sequence[Doubt]
    backlog: Sequence[Doubt]
    """Those of the last two kinds that come from an update, migration, import or handover.

    They are one item, since they may be those of many years.
    """
    with_order: Sequence[Doubt]
    """The studies whose Patient ID has an order for another name."""

    @property
    def only_with_order(self) -> list[Doubt]:
        """Once the ordered patient is examined, `shared_ids` asks the same question."""
        asked = {uid for doubt in self.shared_ids for uid in doubt.study_uids}
        return [doubt for doubt in self.with_order if asked.isdisjoint(doubt.study_uids)]

    @property
    def backlog_key(self) -> str:
        return key_of(*(doubt.key for doubt in self.backlog))

    @property
    def all(self) -> list[Doubt]:
        return [*self.mixed, *self.changed, *self.shared_ids, *self.backlog, *self.with_order]


class Items(Frozen, kw_only=True):
    """Everything that waits for one role. The fields with defaults are for administrators."""

    doubts: Doubts
    disputes: Sequence[Dispute]
    proposals: Sequence[Proposal]
    refused: Sequence[RefusedMessage]
    results: Sequence[ResultView]
    conflicts: Sequence[str]
    in_other_views: Mapping[str, int]
    """The number of items of each kind that has its own view."""
    rejections: Sequence[RejectionView] = ()
    repairs: Sequence[ErasureView] = ()
    """The erasures of faulty images that have come back, and may have been repaired."""
    forwarding: Sequence[tuple[str, StudyView]] = ()
    """Each held or refused study, after the name of its rule."""
    problems: Sequence[Problem] = ()

    @property
    def count(self) -> int:
        doubts = self.doubts
        listed = (
            doubts.mixed, doubts.changed, doubts.shared_ids, doubts.backlog[:1], self.disputes,
            doubts.only_with_order, self.proposals, self.refused, self.results,
            self.conflicts, self.rejections, self.repairs, self.forwarding, self.problems,
        )  # fmt: skip
        return sum(map(len, listed)) + sum(self.in_other_views.values())

    def dismissed_by(self, key: str) -> list[Doubt]:
        """The doubts that the item with this key stands for; none if it has changed or is gone."""
        if key == self.doubts.backlog_key:
            return list(self.doubts.backlog)
        for doubt in self.doubts.shared_ids:
            if doubt.key == key:
                same = (o for o in self.doubts.with_order if o.study_uids[0] in doubt.study_uids)
                return [doubt, *same]
        disputes = (Doubt(dispute.key, (dispute.study_uid,)) for dispute in self.disputes)
        repairs = (Doubt(erasure.id, (erasure.study_uid,)) for erasure in self.repairs)
        return [doubt for doubt in (*self.doubts.all, *disputes, *repairs) if doubt.key == key]


async def items_for(node: WholeNode, role: UserRole) -> Items:
    """What waits for staff, or for administrators."""
    practice = await waiting.waiting(node, node.practice_software.hl7_senders)
    items = Items(
        doubts=await node.context.executor.read(_doubts, node, await contradicted_orders(node)),
        disputes=await node.corrections.disputes(),
        proposals=practice.proposals,
        refused=practice.refused,
        results=[
            result for result in await node.results.unsent() if result.state is ResultState.REFUSED
        ],
        conflicts=await node.corrections.undecided(),
        in_other_views={"questions": node.questions.count()},
    )
    if not role.includes(UserRole.ADMINISTRATOR):
        return items
    requests = [
        collection.state.decision for collection in node.collections.all() if collection.is_source
    ]
    return replace(
        items,
        in_other_views={
            **items.in_other_views,
            "requests": requests.count("waiting"),
            "callers": await count_unapproved(node),
            "senders": len(practice.refused_hosts),
        },
        rejections=[rejection for rejection in node.rejections.all() if rejection.why],
        repairs=[
            erasure
            for erasure in await node.returned_parts.possible_repairs()
            if erasure.id not in node.corrections.dismissals
        ],
        forwarding=await node.forwarding.undecided(),
        problems=await _waiting_problems(node),
    )


def _doubts(node: WholeNode, with_order: Sequence[Doubt]) -> Doubts:
    """For a worker thread."""
    dismissals = node.corrections.dismissals
    mixed = mixed_studies(node)
    in_mixed = {doubt.key for doubt in mixed}
    others = [
        doubt
        for doubt in (*studies_with_changed_patient(node), *doubtful_patients(node))
        if doubt.key not in in_mixed and doubt.key not in dismissals
    ]
    uids = {uid for doubt in others for uid in doubt.study_uids}
    old = node.context.archive.backlog(uids, dismissals.updated_us)
    single = [doubt for doubt in others if not old.issuperset(doubt.study_uids)]
    return Doubts(
        mixed=[doubt for doubt in mixed if doubt.key not in dismissals],
        changed=[doubt for doubt in single if len(doubt.study_uids) == 1],
        shared_ids=[doubt for doubt in single if len(doubt.study_uids) == 2],
        backlog=[doubt for doubt in reversed(others) if old.issuperset(doubt.study_uids)],
        with_order=with_order,
    )


async def _waiting_problems(node: WholeNode) -> list[Problem]:
    """The problems that wait for a decision, except those that have their own rows."""
    problems = await node.health.waiting()
    with_rows = (*node.rejections.problems(), *node.corrections.disputed.problems())
    listed = {problem.identity for problem in with_rows}
    return [problem for problem in problems if problem.identity not in listed]
