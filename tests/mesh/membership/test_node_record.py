"""Node records, above all the DICOM destinations that nodes share by them."""

import pytest

from meshpacs.common import limits
from meshpacs.common.ids import NodeId
from meshpacs.common.structs import Frozen, replace
from meshpacs.mesh.membership.founder_chains import Revoke
from meshpacs.mesh.membership.keys import SignedBody, StatementChain
from meshpacs.mesh.membership.node_record import (
    HOURS_BYTES,
    LARGEST_NUMBER,
    BadRecord,
    NodeRecord,
    next_number,
    read_record,
    sign_record,
    write_record,
)
from meshpacs.mesh.protocol.codec import pack, unpack
from tests.mesh.membership.sample_mesh import identity, mesh_of

BERT = identity("bert").node


class OldRecord(Frozen):
    """A node record of a version that could not share destinations."""

    node: NodeId
    number: int
    chain: StatementChain
    name: str
    addresses: tuple[str, ...]
    version: str


def test_the_record_with_the_highest_number_says_what_a_member_shares() -> None:
    mesh = mesh_of("bert")
    first = mesh.record(identity("bert"), "bert", 2, destinations=("CT1", "WORK STATION"))
    assert mesh.roster.members()[BERT].destinations == ("CT1", "WORK STATION")
    mesh.record(identity("bert"), "bert", 3)
    assert mesh.roster.members()[BERT].destinations == ()
    assert not mesh.roster.merge(records=[first]), "an old record is no news: it is a replay"
    assert mesh.roster.members()[BERT].destinations == ()


def test_addresses_that_nobody_can_dial_are_ignored() -> None:
    mesh = mesh_of("bert")
    published = (":7117", "mesh.example:7117", "no port", "[::1:7117")
    mesh.record(identity("bert"), "bert", 2, addresses=published)
    assert mesh.roster.members()[BERT].addresses == ("mesh.example:7117",)


def test_a_record_signed_by_another_node_is_refused() -> None:
    mesh = mesh_of("bert", "carl")
    mesh.record(identity("bert"), "bert", 2, destinations=("CT1",))
    packed = mesh.record(identity("carl"), "carl", 2, destinations=("MR1",))
    signed = unpack(SignedBody, packed)
    forged = signed.body.replace(b"MR1", b"MR2")
    assert forged != signed.body
    assert not mesh.roster.merge(records=[pack(SignedBody(forged, signed.signature))])
    assert mesh.roster.members()[identity("carl").node].destinations == ("MR1",)
    record = read_record(packed, mesh.mesh).record
    stolen = pack(NodeRecord(BERT, 9, record.chain, "bert", (), "1.0", ("MR1",)))
    signature = identity("carl").sign(b"meshpacs/record/1", mesh.mesh, stolen)
    assert not mesh.roster.merge(records=[pack(SignedBody(stolen, signature))])
    assert mesh.roster.members()[BERT].destinations == ("CT1",)


def test_a_revoked_node_shares_nothing() -> None:
    mesh = mesh_of("bert")
    mesh.record(identity("bert"), "bert", 2, destinations=("CT1",))
    mesh.decide(Revoke(BERT))
    mesh.roster.merge(
        records=[
            write_record(
                identity("bert"),
                mesh.mesh,
                number=3,
                name="bert",
                addresses=(),
                version="",
                destinations=("CT1", "CT2"),
            )
        ]
    )
    assert BERT not in mesh.roster.members()


def test_older_and_newer_versions_read_each_others_records() -> None:
    mesh, bert = mesh_of("bert"), identity("bert")
    body = pack(OldRecord(bert.node, 7, bert.chain, "bert", (), "0.9"))
    packed = pack(SignedBody(body, bert.sign(b"meshpacs/record/1", mesh.mesh, body)))
    assert read_record(packed, mesh.mesh).record.destinations == ()
    newer = mesh.record(bert, "bert", 8, destinations=("CT1",))
    assert unpack(OldRecord, unpack(SignedBody, newer).body).number == 8


def test_the_largest_record_fits_into_a_roster_item() -> None:
    mesh, bert = mesh_of("bert"), identity("bert")
    while len(bert.chain) < limits.MAX_KEY_STATEMENTS:
        bert = bert.rotated()
    record = NodeRecord(
        node=bert.node,
        number=LARGEST_NUMBER,
        chain=bert.chain,
        name="n" * limits.MAX_NAME_CHARACTERS,
        addresses=("a" * (limits.MAX_ADDRESS_CHARACTERS - 2) + ":1",) * limits.MAX_ADDRESSES,
        version="v" * limits.MAX_VERSION_CHARACTERS,
        destinations=tuple(f"DESTINATION {n:04}" for n in range(limits.MAX_SHARED_DESTINATIONS)),
        hours=bytes(HOURS_BYTES),
        away_until_s=LARGEST_NUMBER,
        relays=(bert.node,) * limits.MAX_RELAYS,
        relaying=True,
        issuer="i" * limits.MAX_NAME_CHARACTERS,
        meeting_place="m" * limits.MAX_WEB_ADDRESS_CHARACTERS,
    )
    packed = sign_record(bert, mesh.mesh, record)
    print(len(packed), "bytes")
    assert len(packed) <= limits.MAX_ROSTER_ITEM_BYTES
    assert read_record(packed, mesh.mesh).record == record
    with pytest.raises(BadRecord, match="Issuer of Patient ID"):
        read_record(sign_record(bert, mesh.mesh, replace(record, issuer="a\nb")), mesh.mesh)
    with pytest.raises(BadRecord, match="meeting place"):
        read_record(sign_record(bert, mesh.mesh, replace(record, meeting_place="a\n")), mesh.mesh)
    longer = replace(record, relays=(bert.node,) * (limits.MAX_RELAYS + 1))
    with pytest.raises(BadRecord, match="too many relays"):
        read_record(sign_record(bert, mesh.mesh, longer), mesh.mesh)


def test_no_later_record_with_earlier_lists_outranks_one_with_new_lists() -> None:
    now_s = 1_800_000_000
    newer = next_number(now_s, now_s, has_new_lists=True)
    assert now_s < next_number(now_s, now_s + 10**9, has_new_lists=False) < newer
    assert next_number(newer, now_s + 5, has_new_lists=False) == newer + 5
    assert next_number(LARGEST_NUMBER - 9, now_s, has_new_lists=True) <= LARGEST_NUMBER
