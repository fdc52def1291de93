"""Invites: text that survives mail and chat, and errors that say how it was damaged."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import MeshId
from meshpacs.common.limits import MAX_INVITE_CHARACTERS
from meshpacs.common.members import Role
from meshpacs.common.structs import replace
from meshpacs.mesh.membership.grants import Grant, verify_grant, verify_redemption
from meshpacs.mesh.membership.invite import (
    ALPHABET,
    BadInvite,
    Invite,
    _from_base58,
    _write_body,
    invite_in,
    invite_psk,
    make_invite,
    mesh_psk,
    read_invite,
    write_invite,
)
from meshpacs.mesh.protocol.codec import unpack
from tests.mesh.membership.sample_mesh import NOW_S, SECRET, founder, identity, mesh_of

MESH = mesh_of()
INVITE = MESH.invite(addresses=("192.0.2.7:7117", "[2001:db8::7]:7117", "pacs.example:443"))
TEXT = write_invite(INVITE)


def test_an_invite_is_read_as_it_was_written() -> None:
    assert len(TEXT) <= MAX_INVITE_CHARACTERS
    assert TEXT.startswith("meshpacs:")
    assert read_invite(TEXT) == INVITE


def test_an_invite_has_the_founders_grant_and_the_key_that_redeems_it() -> None:
    invite = read_invite(TEXT)
    assert verify_grant(founder("Nordlicht").public, MESH.mesh, invite.granted)
    grant = unpack(Grant, invite.granted.body)
    assert (grant.invite, grant.role, grant.expires_s) == (
        invite.public,
        "member",
        invite.expires_s,
    )
    statement = identity("bert").chain[0]
    assert verify_redemption(grant, MESH.mesh, statement, invite.redeem(statement))
    assert not verify_redemption(grant, MESH.mesh, statement, bytes(64))


def test_only_members_can_derive_the_psk_of_an_invite() -> None:
    assert INVITE.psk == invite_psk(SECRET, MESH.mesh, INVITE.public)
    assert INVITE.psk != invite_psk(bytes(32), MESH.mesh, INVITE.public)
    assert INVITE.psk != invite_psk(SECRET, MESH.mesh, bytes(32))
    assert INVITE.psk != invite_psk(SECRET, MeshId(bytes(32)), INVITE.public)
    assert mesh_psk(SECRET, MESH.mesh) != mesh_psk(SECRET, MeshId(bytes(32)))
    assert len(mesh_psk(SECRET, MESH.mesh)) == len(INVITE.psk) == 32


def test_each_invite_has_a_new_seed() -> None:
    made = [
        make_invite(
            MESH.founder,
            MESH.mesh,
            SECRET,
            role=Role.MEMBER,
            expires_s=NOW_S,
            addresses=("a.example:1",),
        )
        for _ in range(2)
    ]
    assert made[0].seed != made[1].seed


def test_the_representation_has_neither_seed_nor_secret() -> None:
    assert repr(INVITE) == f"Invite({INVITE.public.hex()[:8]})"


@pytest.mark.parametrize(
    "pasted",
    [
        f"  {TEXT}\n",
        f"<{TEXT}>.",
        f'"{TEXT}",',
        f"**{TEXT}**",
        TEXT[len("meshpacs:") :],
        "MESHPACS:" + TEXT[len("meshpacs:") :],
        "\n".join(TEXT[at : at + 60] for at in range(0, len(TEXT), 60)),
        "\r\n  ".join(TEXT[at : at + 76] for at in range(0, len(TEXT), 76)),
        "\u200b".join((TEXT[:40], TEXT[40:])),
        TEXT.replace(":", ":\u00a0", 1),
    ],
)
def test_an_invite_is_read_despite_changes_by_mail_and_chat_programs(pasted: str) -> None:
    assert read_invite(pasted) == INVITE


@pytest.mark.parametrize(
    "mail",
    [
        f"Dear Eva,\nhere is the invite for meshpacs:\n\n{TEXT}\n\nBest wishes\nBen",
        f"Ben wrote:\n> {TEXT[:70]}\n> {TEXT[70:]}\n> See you",
        f"Run meshpacs join '{TEXT}' --name NAME",
        TEXT.removeprefix("meshpacs:"),
    ],
)
def test_an_invite_is_found_in_a_mail(mail: str) -> None:
    assert read_invite(invite_in(mail)) == INVITE


def test_the_text_has_only_letters_and_digits_that_do_not_look_alike() -> None:
    assert set(TEXT.removeprefix("meshpacs:")) <= set(ALPHABET)
    assert not set(ALPHABET) & set("0OIl+/=-_.~")


def test_the_error_tells_a_text_that_was_cut_off_from_a_mistyped_one() -> None:
    for length in range(len("meshpacs:") + 3, len(TEXT)):
        with pytest.raises(BadInvite, match=f"cut off: it has {length} of {len(TEXT)}"):
            read_invite(TEXT[:length])
    for place in range(len("meshpacs:") + 2, len(TEXT)):
        other = "7" if TEXT[place] != "7" else "8"
        with pytest.raises(BadInvite, match="mistyped"):
            read_invite(TEXT[:place] + other + TEXT[place + 1 :])
    with pytest.raises(BadInvite, match="something was added"):
        read_invite(TEXT + "ab")


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        ("", "is empty"),
        ("meshpacs:", "is empty"),
        ("meshpacs:ab", "too short"),
        ("meshpacs:zzz", "beginning was mistyped"),
        ("meshpacs:2A" + "a" * 300, "too long"),
        ("meshpacs:0abc", "character 10 is '0'"),
        ("https://example.org/", "does not begin with `meshpacs:`"),
        ("meshpacs:1D1", "mistyped"),
    ],
)
def test_a_text_that_is_no_invite_is_refused_with_the_reason(text: str, fault: str) -> None:
    with pytest.raises(BadInvite, match=fault) as error:
        read_invite(text)
    assert "copy the whole line" in error.value.mend


BODY = _from_base58(TEXT.removeprefix("meshpacs:")[2:])[:-4]
FIXED = BODY[: 1 + 32 + 16 + 1 + 4 + 16 + 16 + 64]
"""Everything before the addresses."""


@pytest.mark.parametrize(
    ("body", "fault"),
    [
        (b"\x02" + BODY[1:], "version 2"),
        (BODY[:100], "ends too early"),
        (BODY + b"x", "is invalid"),
        (BODY[:49] + b"\x05" + BODY[50:], "is invalid"),
        (FIXED + b"\x00", "is invalid"),
        (FIXED + b"\x01\x09abcdef", "unknown kind"),
        (FIXED + b"\x01\x01\x03a b\x00\x50", "is invalid"),
        (FIXED + b"\x01\x04\x7f\x00\x00\x01\x00\x00", "port"),
    ],
)
def test_a_wrong_body_with_a_valid_checksum_is_refused(body: bytes, fault: str) -> None:
    with pytest.raises(BadInvite, match=fault):
        read_invite(_write_body(body))


def test_addresses_that_do_not_fit_are_left_out_from_the_end() -> None:
    names = tuple(f"clinic-{number}.example:7117" for number in range(8))
    text = write_invite(replace(INVITE, addresses=names))
    assert len(text) <= MAX_INVITE_CHARACTERS
    assert read_invite(text).addresses == names[:2]


def test_an_invite_without_a_usable_address_cannot_be_written() -> None:
    with pytest.raises(LocalFault, match="needs an address"):
        write_invite(replace(INVITE, addresses=()))
    with pytest.raises(LocalFault, match="No address fits"):
        write_invite(replace(INVITE, addresses=(f"{'x.' * 120}example:1",)))
    for address in ("ü" * 70 + ":1", "x" * 300 + ":1"):
        with pytest.raises(LocalFault, match="cannot be part of an invite"):
            write_invite(replace(INVITE, addresses=(address,)))
    with pytest.raises(LocalFault, match="no port"):
        MESH.invite(addresses=("nowhere",))


def test_a_host_name_that_is_not_ascii_is_written_in_idna() -> None:
    text = write_invite(replace(INVITE, addresses=("klinik-süd.example:7117",)))
    assert read_invite(text).addresses == ("xn--klinik-sd-x9a.example:7117",)


hosts = st.one_of(
    st.ip_addresses(v=4).map(str),
    st.ip_addresses(v=6).map(lambda address: f"[{address}]"),
    st.from_regex(r"[a-z][a-z0-9\-]{0,20}(\.[a-z]{2,5})?", fullmatch=True),
)
addresses = st.builds(lambda host, port: f"{host}:{port}", hosts, st.integers(1, 65535))


@given(
    st.binary(min_size=32, max_size=32),
    st.sampled_from(Role),
    st.integers(0, 2**32 - 1),
    st.binary(min_size=16, max_size=16),
    st.lists(addresses, min_size=1, max_size=2),
)
def test_any_invite_is_read_as_it_was_written(
    mesh: bytes, role: Role, expires_s: int, seed: bytes, some: list[str]
) -> None:
    made = Invite(MeshId(mesh), bytes(16), role, expires_s, seed, seed, bytes(64), tuple(some))
    text = write_invite(made)
    assert len(text) <= MAX_INVITE_CHARACTERS
    back = read_invite(text)
    # With two long names there may be room for the first alone.
    long = sum(map(len, some)) > 40
    assert back.addresses in ((tuple(some), tuple(some[:1])) if long else (tuple(some),))
    assert replace(back, addresses=made.addresses) == made


@given(st.text(max_size=320))
def test_any_other_text_raises_only_bad_invite(text: str) -> None:
    with pytest.raises(BadInvite):
        read_invite(text)


@given(st.binary(max_size=200))
def test_any_addresses_with_a_valid_checksum_raise_only_bad_invite(body: bytes) -> None:
    with pytest.raises(BadInvite):
        read_invite(_write_body(FIXED + b"\x08" + body[:60]))


def test_the_text_of_an_invite_tells_whether_the_practices_are_separate() -> None:
    separate = make_invite(
        MESH.founder, MESH.mesh, SECRET, role=Role.MEMBER, expires_s=NOW_S,
        addresses=("a.example:1",), separate_practices=True,
    )  # fmt: skip
    assert read_invite(write_invite(separate)).separate_practices
    assert not read_invite(TEXT).separate_practices
