"""Sends studies to an AE for a user, as a C-MOVE request of an AE would."""

from collections.abc import Awaitable, Callable

import trio

from meshpacs.common.errors import LocalFault, Unavailable, only_fault
from meshpacs.common.structs import Frozen
from meshpacs.dicom.ae_registry import RemoteAe, read_ae_registry
from meshpacs.dicom.scp.accepted_association import Operation
from meshpacs.dicom.scp.sub_operations import deliver_to_ae
from meshpacs.dicom.tls_key_store import read_credentials
from meshpacs.node.outgoing.gate import sending_to
from meshpacs.node.service import NodeService
from meshpacs.query.delivery import DeliveryOrder, DeliveryResult, SubOperationCounts

PROGRESS_S = 0.3
"""Seconds between two progress reports."""


class Destination(Frozen):
    """An AE to which this node can send."""

    title: str
    through: str = ""
    """The clinic that sends to the AE; empty: this one."""


def read_destinations(node: NodeService) -> tuple[Destination, ...]:
    """The AEs to which this node, or another member for it, can send, by AE title.

    Titles that several AEs have are left out.

    Raises:
        LocalFault: the list of AEs has an error.
    """
    own = [entry.title for entry in own_aes(node)]
    found = [Destination(title) for title in own]
    shared = [view for view in node.delivery.shared() if view.title not in own]
    found += [Destination(view.title, view.name) for view in shared]
    titles = [entry.title for entry in found]
    return tuple(sorted((d for d in found if titles.count(d.title) == 1), key=lambda d: d.title))


async def send_studies(
    node: NodeService,
    title: str,
    studies: tuple[str, ...],
    report: Callable[[SubOperationCounts], Awaitable[None]],
) -> SubOperationCounts:
    """Send all instances of these studies to an AE, and return how many were sent.

    `report` is called at intervals.

    Raises:
        LocalFault: there is not exactly one AE with this title, or its clinic must not get a study.
        Unavailable: nothing was sent, or sending ended early; the error says why.
    """
    tally = SubOperationCounts(0)
    ended = trio.Event()

    async def report_progress() -> None:
        while not ended.is_set():
            await report(tally)
            with trio.move_on_after(PROGRESS_S):
                await ended.wait()

    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(report_progress)
            with sending_to(title):
                result = await _deliver(node, DeliveryOrder(title, studies), tally)
            ended.set()
    except ExceptionGroup as error:
        raise only_fault(error) or error from None
    if not result.succeeded:
        sent = tally.completed + tally.warning
        images = f"only {sent} of {tally.total} images" if sent else "no images"
        raise Unavailable(
            f"{title} was sent {images}: {result.comment.rstrip('.')}.",
            "Test the connection on the Modalities page, or with `meshpacs dicom check AE`.",
        )
    if not tally.total:
        raise Unavailable("No clinic that answers has this study.", "Try again later.")
    return tally


async def _deliver(
    node: NodeService, order: DeliveryOrder, tally: SubOperationCounts
) -> DeliveryResult:
    if fault := order.fault():
        raise LocalFault(fault, "Copy the UIDs from a search, and the title from the AE.")
    title = order.destination
    known = [
        entry for entry in await trio.to_thread.run_sync(own_aes, node) if entry.title == title
    ]
    members = () if known else node.delivery.sharers(title)
    if len(known) == 1:
        return await _send(node, known[0], order, tally)
    if len(members) == 1:
        return await node.delivery.deliver(members[0], order, tally, trio.Event())
    raise LocalFault(
        f"{len(known) + len(members)} AEs have the title {title!r}.",
        "`meshpacs dicom ae list` shows them.",
    )


async def _send(
    node: NodeService, known: RemoteAe, order: DeliveryOrder, tally: SubOperationCounts
) -> DeliveryResult:
    home = node.context.home
    credentials = await trio.to_thread.run_sync(read_credentials, home) if known.tls else None
    own_title = node.context.config.config.ae_titles[0]
    return await deliver_to_ae(
        node,
        known,
        order,
        tally,
        Operation(0),
        calling_title=own_title,
        credentials=credentials,
        has_local_ids=known.local_ids,
    )


def own_aes(node: NodeService) -> tuple[RemoteAe, ...]:
    """Entries of the AE registry that listen at a port."""
    entries = read_ae_registry(node.context.home.ae_registry_file)
    return tuple(entry for entry in entries if entry.port)
