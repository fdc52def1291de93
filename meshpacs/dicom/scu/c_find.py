"""C-FIND as SCU: queries another DICOM archive (PS3.4 C.4.1)."""

import math
from collections.abc import Sequence
from contextlib import suppress

import trio

from meshpacs.common.errors import PeerFault, Unavailable
from meshpacs.common.structs import Frozen
from meshpacs.dataset.attributes import UNIQUE_KEYS, Level, Record, Value, levels_to
from meshpacs.dataset.encoding import UTF_8, read_data_set
from meshpacs.dataset.uids import STUDY_ROOT_FIND
from meshpacs.dicom.protocol.identifiers import NON_KEY_TAGS, write_request_identifier
from meshpacs.dicom.protocol.messages import CancelRequest, FindRequest, FindResponse
from meshpacs.dicom.protocol.statuses import PENDING, MalformedMessage, is_pending
from meshpacs.dicom.scu.requestor import AeEndpoint, Requestor, open_association

RESPONSE_S = 60.0
"""Maximum seconds between two responses. Some archives search for a long time."""

CANCEL_S = 10.0
"""Seconds for the SCP to end after a C-CANCEL. Some archives continue to the last match."""

CLASSES_S = 20.0
"""Seconds to wait for the SOP classes of studies, before a C-GET continues without them."""

CLASSES_STUDIES = 1000
"""Maximum studies whose SOP classes are considered."""

SOP_CLASSES_IN_STUDY = 0x0008_0062


class FindResult(Frozen):
    """The result of a C-FIND."""

    rows: tuple[Record, ...]
    status: int
    comment: str
    cut: bool
    """Whether there were more matches than the limit. The rest was cancelled."""


async def ask(
    requestor: Requestor,
    sop_class: str,
    level: Level,
    keys: Sequence[tuple[int, Value]],
    *,
    limit: int,
) -> FindResult:
    """Send a C-FIND and collect the matches, up to a limit.

    Raises:
        Unavailable: the peer does not support it, or has ended the association.
        PeerFault: the peer breaks the protocol.
    """
    context = requestor.context_for(sop_class, "C-FIND")
    wanted = dict(keys)
    for above in levels_to(level):
        if above is level or UNIQUE_KEYS[above] in wanted:
            wanted.setdefault(UNIQUE_KEYS[above], ())
    request = FindRequest(has_data=True, message_id=requestor.next_id(), sop_class=sop_class)
    identifier = write_request_identifier(
        level, tuple(wanted.items()), explicit=context.explicit, terms=UTF_8
    )
    await requestor.connection.send(context.id, request, identifier)
    rows: list[Record] = []
    cut = False
    until_s = math.inf
    while True:
        with trio.move_on_at(min(until_s, trio.current_time() + RESPONSE_S)):
            _, response, data = await requestor.receive()
            if (
                not isinstance(response, FindResponse)
                or response.responded_id != request.message_id
            ):
                raise MalformedMessage("A response came without a request.")
            if not is_pending(response.status) or trio.current_time() >= until_s:
                return FindResult(tuple(rows), response.status, response.comment, cut)
            if len(rows) < limit:
                record = read_data_set(data, explicit=context.explicit, default="latin_1").record
                rows.append(
                    {tag: value for tag, value in record.items() if tag not in NON_KEY_TAGS}
                )
            elif not cut:
                cut = True
                until_s = trio.current_time() + CANCEL_S
                cancel = CancelRequest(responded_id=request.message_id)
                await requestor.connection.send(context.id, cancel)
            continue
        if cut:
            return FindResult(tuple(rows), PENDING, "", cut)
        raise Unavailable("It has not answered for {seconds:.0f} s.").format(seconds=RESPONSE_S)


async def sop_classes_of(
    endpoint: AeEndpoint, keys: Sequence[tuple[int, Value]], other_class: str
) -> tuple[str, ...]:
    """The SOP classes of the studies with these keys, as far as the archive knows them.

    `other_class` is proposed, too: an archive without C-FIND would reject the association, and that
    must not be mistaken for an error.

    Raises:
        Unavailable: it cannot be reached. The error says what is wrong.
    """
    wanted = (*keys, (SOP_CLASSES_IN_STUDY, ()))
    rows: tuple[Record, ...] = ()
    async with open_association(endpoint, STUDY_ROOT_FIND, other_class) as requestor:
        with trio.move_on_after(CLASSES_S), suppress(Unavailable, PeerFault):
            answer = await ask(
                requestor, STUDY_ROOT_FIND, Level.STUDY, wanted, limit=CLASSES_STUDIES
            )
            rows = answer.rows
    uids = (uid for row in rows for uid in row.get(SOP_CLASSES_IN_STUDY, ()))
    return tuple(dict.fromkeys(uid for uid in uids if isinstance(uid, str)))
