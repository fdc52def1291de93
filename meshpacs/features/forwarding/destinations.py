"""Sends one study's instances to a listed AE, to a shared AE, or as a call to a webhook.

Each function reports the destination's answers to its `Round`, and raises a `MeshError` if the
other instances are to be tried again after a pause.

An AE that is out of resources (A7xx, 0213) is retried without end. A duplicate (0111) counts as
sent, unless the AE is another clinic's.

A webhook's redirects are not followed, and its `Retry-After` and the status 410 are ignored.
"""

import hmac
import secrets
from base64 import b64decode, b64encode
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from contextlib import AsyncExitStack
from functools import partial
from itertools import groupby

import msgspec
import trio

from meshpacs.common import limits
from meshpacs.common.errors import LocalFault, Unavailable, ungrouped
from meshpacs.common.ids import SECOND, NodeId
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.structs import Component
from meshpacs.dicom.ae_registry import RemoteAe
from meshpacs.dicom.protocol import statuses
from meshpacs.dicom.scp.study_sender import own_aes
from meshpacs.dicom.scp.sub_operations import CORRECTED
from meshpacs.dicom.scu.c_store import CannotSend, InstanceSender
from meshpacs.dicom.scu.c_store_thread import CStoreThread
from meshpacs.dicom.scu.requestor import endpoint_of
from meshpacs.dicom.tls_key_store import read_credentials
from meshpacs.features.forwarding.rules import Rule, is_url
from meshpacs.features.forwarding.store import ForwardingStore, Progress, Study
from meshpacs.mesh.fetching.selection import Selection
from meshpacs.node.audit.messages import Event
from meshpacs.node.outgoing.gate import LocalUser, sending_to
from meshpacs.node.outgoing.instance_stream import HeldInstances, InstanceStream
from meshpacs.node.service import NodeService
from meshpacs.operation.health.channels import NotPosted, post_event
from meshpacs.query.delivery import DeliveryOrder, DeliveryResult, SubOperationCounts

SECRET_PREFIX = "whsec_"  # noqa: S105 - of Standard Webhooks

SAVE_S = 0.25
"""Seconds for which an AE's answers are collected. A kill repeats the instances of that time."""

LAST_SAVE_S = 1.0
"""Seconds to save the last answers when the node stops."""

WATCH_S = 0.1
"""Poll interval in seconds for decisions, while another member sends."""


class Round(Component):
    """One attempt to send the instances of a study that are due."""

    node: NodeService
    _store: ForwardingStore
    rule: Rule
    study: Study
    entries: tuple[InstanceEntry, ...]
    versions: Mapping[str, bytes]
    """The `Progress.versions` that the entries get."""
    accession: str
    has_news: Callable[[], bool]
    """Whether anything was decided that `is_outdated` has not examined. For any thread."""
    is_outdated: Callable[[], Awaitable[bool]]
    """Whether a decision about this study ends the round."""

    def __post_init__(self) -> None:
        self._is_noted = self.study.was_sent

    async def change(self, change: Callable[[Progress], None]) -> None:
        await self._store.change(self.rule, [self.study.uid], change)

    async def note_destination(self, *, is_acknowledged: bool = True) -> None:
        """Record that the destination has some of the study, for whoever erases or corrects it."""
        rule = self.rule
        if not self._is_noted:
            clinic = f" ({self.node.context.name_of(rule.through)})" if rule.through else ""
            name = rule.destination + clinic
            at_us = self.node.context.clock.wall() if is_acknowledged else 0
            await self._store.note_sent(rule, self.study.uid, name, at_us)
            self._is_noted = is_acknowledged

    def _is_of_first_sender(self) -> bool:
        receipts = self.study.receipts
        first = min(receipts, key=lambda receipt: receipt.at_us).source.sender
        due = {entry.sop_uid for entry in self.entries}
        return all(receipt.source.sender == first for receipt in receipts if receipt.sop_uids & due)

    async def save(
        self, sent: Collection[str], refused: Mapping[str, str], *, failed: Collection[str] = ()
    ) -> None:
        """Record answers. A round counts from its first success, however many attempts it takes."""

        def change(progress: Progress) -> None:
            if not progress.rest_of_round.issuperset(sent):
                if progress.sent and self._is_of_first_sender():
                    progress.continuations += 1
                else:
                    progress.rounds += 1
                progress.rest_of_round = {entry.sop_uid for entry in self.entries}
            progress.sent.update(sent)
            progress.versions.update((uid, self.versions[uid]) for uid in sent)
            progress.refused.update(refused)
            progress.rest_of_round -= progress.sent
            progress.call = set()
            failures = Counter(progress.failures) + Counter(failed)
            progress.failures = {uid: failures[uid] for uid in failures.keys() - progress.sent}

        if sent or refused or failed:
            await self.change(change)
        if sent:
            await self.note_destination()


async def send(round_: Round, page: str) -> None:
    """Send to the rule's destination. `page` is the address of this node's web server."""
    rule = round_.rule
    if is_url(rule.to):
        await _call_webhook(round_, page)
        return
    with sending_to(rule.to), round_.node.context.events.reading(round_.study.uid):
        await (_deliver(round_, rule.through) if rule.through else _store(round_))


# ---------------------------------------------------------------- AEs


async def listed_aes(node: NodeService, title: str) -> list[RemoteAe]:
    return [ae for ae in await trio.to_thread.run_sync(own_aes, node) if ae.title == title]


def unknown_ae(title: str) -> LocalFault:
    return LocalFault(
        "The AE {title} is unknown, has no port, or is listed twice.",
        "`meshpacs dicom ae list` shows the AEs, and `meshpacs dicom ae add` adds one.",
    ).format(title=title)


class _Answers:
    """An AE's answers that are not saved yet."""

    def __init__(self, round_: Round) -> None:
        self._round = round_
        self._sent: list[str] = []
        self._refused: dict[str, str] = {}
        self._failed: list[str] = []
        self.saved_s = trio.current_time() - SAVE_S
        self.fault: Unavailable | None = None
        """Why some instance must be tried again."""
        self.is_full = False

    def note_status(self, entry: InstanceEntry, status: int) -> None:
        if status in (statuses.SUCCESS, statuses.DUPLICATE_INSTANCE) or statuses.is_warning(status):
            self._sent.append(entry.sop_uid)
        elif status in statuses.STORE_LATER:
            what = "The AE is out of resources (status {status:04X})."
            self.fault = Unavailable(what).format(status=status)
            self.is_full = True
            self._failed.append(entry.sop_uid)
        else:
            self._refused[entry.sop_uid] = f"The AE answered {status:04X}."

    def note_failure(self, entry: InstanceEntry, failure: CannotSend) -> None:
        if failure.is_refusal:
            self._refused[entry.sop_uid] = str(failure)
        else:
            self.fault = Unavailable(str(failure))
            self._failed.append(entry.sop_uid)

    async def save(self) -> None:
        await self._round.save(self._sent, self._refused, failed=self._failed)
        self._sent = []
        self._refused = {}
        self._failed = []
        self.saved_s = trio.current_time()


async def _store(round_: Round) -> None:
    """Send by C-STORE. It bypasses `Retrievals`, which would count it as demand for copies."""
    node = round_.node
    uid = round_.study.uid
    entries = round_.entries
    context = node.context
    answers = _Answers(round_)
    if len(known := await listed_aes(node, round_.rule.to)) != 1:
        raise unknown_ae(round_.rule.to)
    keys = await trio.to_thread.run_sync(read_credentials, context.home) if known[0].tls else None
    endpoint = endpoint_of(known[0], context.config.config.ae_titles[0], keys)
    open_study = partial(node.gate.open, LocalUser(), uid, Event.OPENED, or_part=True)
    source = InstanceStream(HeldInstances(Selection(uid), entries), context.executor, open_study)
    async with AsyncExitStack() as associations:
        sender = InstanceSender(endpoint, entries, associations, decodable=node.decodable)
        await sender.begin()  # first, so that the audit log has no entry if the AE is off
        if await round_.is_outdated():
            return
        await source.entries()
        await round_.note_destination(is_acknowledged=False)
        try:
            with ungrouped():
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(source.read_ahead)
                    await _store_each(round_, source, sender, answers)
                    nursery.cancel_scope.cancel()
        finally:
            with trio.move_on_after(LAST_SAVE_S, shield=True):
                await answers.save()
    if answers.fault is not None:
        raise answers.fault


async def _store_each(
    round_: Round, source: InstanceStream, sender: InstanceSender, answers: _Answers
) -> None:
    entry = await anext(source, None)
    while entry is not None:
        thread = CStoreThread(source, round_.has_news)
        try:
            answers.note_status(entry, await sender.store(source, entry))
        except CannotSend as failure:
            answers.note_failure(entry, failure)
            if sender.has_given_up or await round_.is_outdated():
                return
        else:
            if trio.current_time() >= answers.saved_s + SAVE_S:
                await answers.save()
            if answers.is_full or await round_.is_outdated():
                return
            try:
                await sender.continue_in(thread)
            finally:
                for answered in thread.answered:
                    answers.note_status(*answered)
        entry = thread.unanswered.entry if thread.unanswered else await anext(source, None)


def _batches(round_: Round) -> Iterator[tuple[str, ...]]:
    """The instances of each order. A member chooses their sequence, so failed ones go apart."""
    most = limits.MAX_DELIVERY_UIDS - 1
    due = (entry.sop_uid for entry in round_.entries)
    for _, group in groupby(due, round_.study.progress.failures.get):
        uids = tuple(group)
        yield from (uids[at : at + most] for at in range(0, len(uids), most))


async def _deliver(round_: Round, member: NodeId) -> None:
    """Let the member that shares the AE send."""
    node = round_.node
    title = round_.rule.to
    name = node.context.name_of(member)
    if member not in node.delivery.sharers(title):
        raise Unavailable("{name} no longer shares {title}.").format(name=name, title=title)
    is_complete = True
    comment = ""
    for uids in _batches(round_):
        if await round_.is_outdated():
            return
        tally = SubOperationCounts(0)
        order = DeliveryOrder(title, (round_.study.uid,), instances=uids)
        try:
            result = await _order(round_, member, order, tally)
        finally:
            if tally.completed or tally.warning:
                with trio.move_on_after(LAST_SAVE_S, shield=True):
                    await round_.note_destination()
        if not tally.is_done or tally.total < len(uids) or result.comment == CORRECTED:
            is_complete = False
            comment = result.comment.rstrip(".")
            break
        refused = tally.failed if result.are_refusals else []
        reason = f"The AE has refused it. The log of {name} says why."
        # The member gives up after two failures, and reports the untried instances as failed too.
        failed = tally.failed[:2] if is_complete and not refused else []
        await round_.save(
            set(uids) - set(tally.failed), dict.fromkeys(refused, reason), failed=failed
        )
        is_complete &= refused == tally.failed
    if is_complete or await round_.is_outdated():
        return
    if comment:
        raise Unavailable("{title} is reached through {name}, which says: {comment}.").format(
            title=title, name=name, comment=comment
        )
    raise Unavailable("{name} has not sent all instances to {title}. Its log says why.").format(
        name=name, title=title
    )


async def _order(
    round_: Round, member: NodeId, order: DeliveryOrder, tally: SubOperationCounts
) -> DeliveryResult:
    """Have an order carried out, and stop it if a decision ends the round."""
    stop = trio.Event()

    async def watch() -> None:
        while not await round_.is_outdated():
            if tally.completed or tally.warning:  # a decision must name the AE from now on
                await round_.note_destination()
            await trio.sleep(WATCH_S)
        stop.set()

    with ungrouped():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch)
            result = await round_.node.delivery.deliver(member, order, tally, stop)
            nursery.cancel_scope.cancel()
    return result


# ---------------------------------------------------------------- webhooks


def new_secret() -> str:
    return SECRET_PREFIX + b64encode(secrets.token_bytes(32)).decode()


def _signed_headers(secret: str, call_id: str, now_s: int, body: bytes) -> dict[str, str]:
    """The headers of Standard Webhooks 1.0.0."""
    key = b64decode(secret.removeprefix(SECRET_PREFIX))
    signature = hmac.digest(key, f"{call_id}.{now_s}.".encode() + body, "sha256")
    return {
        "webhook-id": call_id,
        "webhook-timestamp": str(now_s),
        "webhook-signature": f"v1,{b64encode(signature).decode()}",
    }


async def _call_webhook(round_: Round, page: str) -> None:
    """Announce new series. A call is saved first, so that its repetition has the same id."""
    node = round_.node
    rule = round_.rule
    study = round_.study
    context = node.context
    call_id = study.progress.call_id
    entries = [entry for entry in round_.entries if entry.sop_uid in study.progress.call]
    if not entries:
        entries = list(round_.entries)
        # Not random: a backup from before the first attempt must give the same id.
        versions = sorted((entry.sop_uid, round_.versions[entry.sop_uid]) for entry in entries)
        call = rule.id, study.uid, study.received_us, study.progress.call_id, versions
        digest = hmac.digest(rule.secret.encode(), msgspec.json.encode(call), "sha256")
        call_id = f"msg_{digest[:16].hex()}"

        def begin(progress: Progress) -> None:
            progress.call = {entry.sop_uid for entry in entries}
            progress.call_id = call_id

        await round_.change(begin)
    await node.gate.open(LocalUser(), study.uid, None, or_part=True)
    if await round_.is_outdated():
        return
    series = Counter((entry.series_uid, entry.modality) for entry in entries)
    event = {
        "id": call_id,
        "type": "study.extended" if study.was_sent or study.progress.sent else "study.finished",
        "clinic": context.config.config.name,
        "study_uid": study.uid,
        "accession": round_.accession,
        "series": [
            {"series_uid": uid, "modality": modality, "instances": count}
            for (uid, modality), count in sorted(series.items())
        ],
        "url": page and f"{page.rstrip('/')}/dicomweb/studies/{study.uid}",
    }
    body = msgspec.json.encode(event)
    headers = _signed_headers(rule.secret, call_id, context.clock.wall() // SECOND, body)
    post = partial(post_event, context.config.config, rule.to, body, headers)
    audit = partial(
        node.audit.note, Event.OPENED, study.uid, detail=f"announced to {rule.destination}"
    )
    try:
        await trio.to_thread.run_sync(post, abandon_on_cancel=True, limiter=trio.CapacityLimiter(1))
    except Unavailable as fault:
        # The receiver may have got the call although its answer has failed.
        if not (isinstance(fault, NotPosted) or study.was_offered):
            audit()
            with trio.CancelScope(shield=True):
                await round_.note_destination(is_acknowledged=False)
        raise
    audit()
    await round_.save([entry.sop_uid for entry in entries], {})
