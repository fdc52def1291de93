"""Replay protection of handshakes, and signatures of members."""

import pytest

from meshpacs.common.ids import NodeId
from meshpacs.mesh.membership.authentication import (
    EPHEMERAL_KEYS,
    Claim,
    HandshakeCredentials,
    HandshakeRefused,
    ReplayCache,
    RosterCrypto,
)
from meshpacs.mesh.membership.founder_chains import Revoke
from meshpacs.mesh.membership.keys import Identity, Keys
from meshpacs.mesh.protocol.answers import MessageCrypto
from meshpacs.mesh.protocol.codec import pack
from tests.mesh.membership.sample_mesh import entropy, identity, mesh_of
from tests.mesh.transport.running_listener import authenticator

ANNA = NodeId(b"a" * 32)
NOW_S = 1_800_000_000


def test_an_ephemeral_key_is_accepted_once() -> None:
    replays = ReplayCache()
    assert replays.first_time(b"key")
    assert not replays.first_time(b"key")


def test_the_oldest_ephemeral_keys_are_forgotten() -> None:
    replays = ReplayCache()
    for number in range(EPHEMERAL_KEYS + 1):
        assert replays.first_time(number.to_bytes(4, "big"))
    assert replays.first_time((0).to_bytes(4, "big"))
    assert not replays.first_time(EPHEMERAL_KEYS.to_bytes(4, "big"))


def test_each_dial_is_accepted_once_in_any_order() -> None:
    replays = ReplayCache()
    assert replays.fresh(ANNA, 1, 5, NOW_S)
    replays.add(ANNA, 1, 5)
    assert not replays.fresh(ANNA, 1, 5, NOW_S)
    assert replays.fresh(ANNA, 1, 4, NOW_S)
    replays.add(ANNA, 1, 4)
    assert not replays.fresh(ANNA, 1, 4, NOW_S)
    replays.add(ANNA, 1, 2000)
    assert replays.fresh(ANNA, 1, 1999, NOW_S)
    assert not replays.fresh(ANNA, 1, 6, NOW_S), "too far back to be remembered"


def test_dial_numbers_can_increase_by_any_amount() -> None:
    replays = ReplayCache()
    replays.add(ANNA, 1, 1)
    replays.add(ANNA, 1, 2**62)
    assert not replays.fresh(ANNA, 1, 2**62, NOW_S)
    assert replays.fresh(ANNA, 1, 2**62 - 1, NOW_S)


def test_a_boot_number_from_a_wrong_clock_gives_way_to_a_lower_one() -> None:
    replays = ReplayCache({ANNA: NOW_S + 86_400})
    assert replays.fresh(ANNA, NOW_S, 1, NOW_S)
    replays.add(ANNA, NOW_S, 1)
    assert not replays.fresh(ANNA, NOW_S - 1, 1, NOW_S)
    assert replays.fresh(ANNA, NOW_S, 2, NOW_S + 2 * 86_400)


def test_a_handshake_that_ends_late_does_not_bring_its_boot_back() -> None:
    mesh = mesh_of("bert")
    anna, bert = authenticator(mesh.anna, mesh.roster), identity("bert").node
    for boot in (8, 7):
        anna.completed(Claim(mesh.anna.node, bert, boot, 1))
    assert not anna._replays.fresh(bert, 7, 2, NOW_S)


def test_dials_of_an_earlier_boot_are_refused() -> None:
    replays = ReplayCache({ANNA: 7})
    assert not replays.fresh(ANNA, 6, 99, NOW_S)
    assert replays.fresh(ANNA, 7, 1, NOW_S)
    replays.add(ANNA, 7, 1)
    assert not replays.fresh(ANNA, 7, 1, NOW_S)
    replays.add(ANNA, 8, 1)
    assert not replays.fresh(ANNA, 7, 2, NOW_S)
    assert replays.fresh(ANNA, 8, 2, NOW_S)


# ---------------------------------------------------------------- signatures


def test_a_members_signature_is_valid_until_it_is_revoked() -> None:
    mesh = mesh_of("bert")
    bert = identity("bert")
    crypto: MessageCrypto = RosterCrypto(mesh.anna, mesh.roster)
    signature = RosterCrypto(bert, mesh.copy()).sign(b"meshpacs/ask/1", b"body")
    assert crypto.verify(bert.node, b"meshpacs/ask/1", b"body", signature)
    assert not crypto.verify(bert.node, b"meshpacs/done/1", b"body", signature)
    assert not crypto.verify(mesh.anna.node, b"meshpacs/ask/1", b"body", signature)
    assert not crypto.verify(identity("nobody").node, b"meshpacs/ask/1", b"body", signature)
    mesh.decide(Revoke(bert.node))
    assert not crypto.verify(bert.node, b"meshpacs/ask/1", b"body", signature)


def test_signatures_with_a_replaced_key_are_invalid() -> None:
    mesh = mesh_of("bert")
    bert = identity("bert")
    later = bert.rotated(entropy("bert 2", 64))
    mesh.record(later, "bert")
    crypto = RosterCrypto(mesh.anna, mesh.roster)
    for signer, holds in ((bert, False), (later, True)):
        signature = signer.sign(b"meshpacs/ask/1", mesh.mesh, b"body")
        assert crypto.verify(bert.node, b"meshpacs/ask/1", b"body", signature) is holds


def test_former_members_and_former_keys_count_as_ever_signed() -> None:
    mesh = mesh_of("bert")
    bert = identity("bert")
    crypto = RosterCrypto(mesh.anna, mesh.roster)
    signature = bert.sign(b"meshpacs/manifest/1", mesh.mesh, b"body")
    mesh.decide(Revoke(bert.node))
    mesh.record(bert.rotated(entropy("bert 2", 64)), "bert")
    assert crypto.ever_signed(bert.node, b"meshpacs/manifest/1", b"body", signature)
    assert crypto.ever_signed(bert.node, b"meshpacs/ask/1", b"body", signature) is False
    nobody = identity("nobody").node
    assert crypto.ever_signed(nobody, b"meshpacs/manifest/1", b"body", signature) is None


def test_only_the_private_key_opens_a_sealed_answer() -> None:
    mesh = mesh_of()
    crypto = RosterCrypto(mesh.anna, mesh.roster)
    public, private = crypto.reply_keys()
    sealed = crypto.seal(public, b"rows")
    assert crypto.unseal(public, private, sealed) == b"rows"
    other = crypto.reply_keys()
    assert crypto.unseal(*other, sealed) is None
    assert crypto.unseal(public, private, sealed[:-1]) is None
    assert crypto.unseal(public, private, b"") is None


def test_sealing_for_an_invalid_key_gives_nothing() -> None:
    crypto = RosterCrypto(mesh_of().anna, mesh_of().roster)
    assert crypto.seal(b"short", b"rows") == b""
    assert crypto.seal(bytes(32), b"rows") == b""


def test_of_two_successors_of_a_key_only_the_known_one_is_accepted() -> None:
    """Whoever has stolen old keys can make new ones with the number of the member's own."""
    mesh, bert = mesh_of("bert"), identity("bert")
    own, thief = (bert.rotated(entropy(name, 64)) for name in ("bert 2", "thief"))
    mesh.record(own, "bert")
    anna = authenticator(mesh.anna, mesh.roster)

    def verify(who: Identity) -> Keys:
        credentials = pack(HandshakeCredentials(who.chain))
        return anna.verify_credentials(credentials, who.keys.link, bert.node)

    assert verify(own) == own.keys
    with pytest.raises(HandshakeRefused, match="replaced"):
        verify(thief)
