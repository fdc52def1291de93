"""Hypothesis strategies for all PDUs that the standard allows."""

from collections.abc import Iterable

from hypothesis import strategies as st

from meshpacs.dicom.protocol.pdu import (
    Abort,
    AssociateAccept,
    AssociateReject,
    AssociateRequest,
    ContextResult,
    ExtendedNegotiation,
    Pdu,
    PdvFragment,
    ProposedContext,
    ReleaseReply,
    ReleaseRequest,
    RoleSelection,
    UserInformation,
    data_pdu_header,
)

uids = st.integers(0, 10**40).map(lambda number: f"2.25.{number}")
titles = st.text("ABCXYZ019_-", min_size=1, max_size=16)
ids = st.integers(0, 127).map(lambda number: 2 * number + 1)
bytes_ = st.integers(0, 255)

users = st.builds(
    UserInformation,
    max_length=st.integers(0, 2**32 - 1),
    implementation_class=uids,
    implementation_version=titles,
    async_operations=st.none() | st.tuples(st.integers(0, 65535), st.integers(0, 65535)),
    roles=st.lists(st.builds(RoleSelection, uids, st.booleans(), st.booleans()), max_size=3).map(
        tuple
    ),
    extended=st.lists(st.builds(ExtendedNegotiation, uids, st.binary(max_size=9)), max_size=3).map(
        tuple
    ),
)

requests = st.builds(
    AssociateRequest,
    titles,
    titles,
    st.lists(
        st.builds(
            ProposedContext, ids, uids, st.lists(uids, min_size=1, max_size=3).map(tuple)
        ),
        min_size=1,
        max_size=5,
        unique_by=lambda context: context.id,
    ).map(tuple),
    users,
    application_context=uids,
    version=st.integers(0, 65535),
)  # fmt: skip

accepts = st.builds(
    AssociateAccept,
    titles,
    titles,
    st.lists(
        st.builds(ContextResult, ids, st.just(0), uids)
        | st.builds(ContextResult, ids, st.integers(1, 4), st.just("")),
        max_size=5,
    ).map(tuple),
    users,
    application_context=uids,
    version=st.integers(0, 65535),
)

small: st.SearchStrategy[Pdu] = st.one_of(
    st.builds(AssociateReject, bytes_, bytes_, bytes_),
    st.just(ReleaseRequest()),
    st.just(ReleaseReply()),
    st.builds(Abort, bytes_, bytes_),
)

pdus: st.SearchStrategy[Pdu] = st.one_of(requests, accepts, small)

Pdv = tuple[int, bool, bool, bytes]
"""One PDV: presentation context ID, whether a command, whether the last, data."""

pdvs: st.SearchStrategy[Pdv] = st.tuples(ids, st.booleans(), st.booleans(), st.binary(max_size=40))


def data_pdu(items: Iterable[Pdv]) -> bytes:
    """Encode a P-DATA-TF with several PDVs."""
    body = b"".join(
        data_pdu_header(context, command=command, last=last, size=len(data))[6:] + data
        for context, command, last, data in items
    )
    return b"\x04\x00" + len(body).to_bytes(4, "big") + body


def copied(items: Iterable[Pdu | PdvFragment]) -> list[Pdu | Pdv]:
    """PDUs, and fragments with a copy of their data."""
    return [
        (item.context, item.command, item.last, bytes(item.data))
        if isinstance(item, PdvFragment)
        else item
        for item in items
    ]
