"""Requests the metadata of series from a holder, over a bulk link (PROTOCOL 9.5)."""

from collections.abc import Sequence

from meshpacs.common.acting_user import acting_user
from meshpacs.common.errors import PeerFault, Unavailable
from meshpacs.common.limits import MAX_KEPT_METADATA_BYTES
from meshpacs.mesh.fetching.bulk_server import STALL_S
from meshpacs.mesh.protocol.messages import FoundMetadata, Unsupported, WantMetadata
from meshpacs.mesh.transport.link import MessageChannel
from meshpacs.mesh.transport.stalls import receive_unless_stalled, unless_stalled


async def request_metadata(
    link: MessageChannel, study_uid: str, series: Sequence[str], stall_s: float = STALL_S
) -> list[bytes]:
    """Return the compressed metadata of each series, which `read_lines` reads.

    Nobody else may use the link.

    Raises:
        Unavailable: the link is lost or has stalled, or the holder's version sends no metadata.
        PeerFault: the answer is another one, or too large.
    """
    found: list[bytes] = []
    data = bytearray()
    size = 0
    async with unless_stalled(link, stall_s):
        for number, series_uid in enumerate(series):
            await link.send(WantMetadata(number, study_uid, series_uid, acting_user().name))
    while len(found) < len(series):
        message = await receive_unless_stalled(link, stall_s)
        if isinstance(message, Unsupported):
            raise Unavailable(
                "The other clinic's version of meshpacs cannot send metadata without the images.",
                "Ask that clinic to update meshpacs.",
            )
        if not isinstance(message, FoundMetadata) or message.request != len(found):
            raise PeerFault(f"A {type(message).__name__} came instead of metadata.")
        size += len(message.data)
        if size > MAX_KEPT_METADATA_BYTES:
            raise PeerFault("The metadata of one study is too large.")
        data += message.data
        if not message.more:
            found.append(bytes(data))
            data.clear()
    return found
