"""The encrypted channel between a browser and the sharing clinic."""

import hmac

import pytest

from meshpacs.common.errors import PeerFault
from meshpacs.common.ids import NodeId
from meshpacs.web.sharing.sealed_channel import (
    VIEWER,
    LinkSecret,
    answer_viewer,
    requested_share,
    share_id,
)
from tests.web.sharing.handshake import ViewerHandshake, secret_of

KEY, OTHER_KEY = b"k" * 16, b"o" * 16


def connected():
    viewer = ViewerHandshake(KEY)
    answer, clinic = answer_viewer(KEY, viewer.first)
    return viewer.finish(answer), clinic


def test_both_sides_read_what_the_other_has_written() -> None:
    viewer, clinic = connected()
    for number in range(3):
        message = b"image %d" % number
        assert clinic.open(viewer.seal(message)) == message
        assert viewer.open(clinic.seal(message)) == message


def test_what_passes_through_the_meeting_place_differs_each_time() -> None:
    viewer, _ = connected()
    again, _ = connected()
    assert len({viewer.seal(b"image"), viewer.seal(b"image"), again.seal(b"image")}) == 3


def test_a_changed_repeated_or_missing_message_is_refused() -> None:
    for spoil in (
        lambda one, _two: one[:-1] + bytes([one[-1] ^ 1]),
        lambda _one, two: two,
        lambda _one, _two: b"",
    ):
        viewer, clinic = connected()
        with pytest.raises(PeerFault):
            clinic.open(spoil(viewer.seal(b"one"), viewer.seal(b"two")))


def test_without_the_links_key_nobody_gets_an_answer_or_can_give_one() -> None:
    outsider, viewer = ViewerHandshake(OTHER_KEY), ViewerHandshake(KEY)
    with pytest.raises(PeerFault):
        answer_viewer(KEY, outsider.first)
    answer, _ = answer_viewer(OTHER_KEY, outsider.first)
    with pytest.raises(PeerFault):
        viewer.finish(answer)


def test_an_answer_belongs_to_one_first_message() -> None:
    one, other = ViewerHandshake(KEY), ViewerHandshake(KEY)
    answer, _ = answer_viewer(KEY, one.first)
    with pytest.raises(PeerFault):
        other.finish(answer)


def test_the_first_message_names_the_share_and_not_its_key() -> None:
    first = ViewerHandshake(KEY).first
    assert requested_share(first) == share_id(KEY)
    assert KEY not in first
    with pytest.raises(PeerFault):
        requested_share(first[:-1])


def test_a_key_that_is_no_point_of_the_curve_is_refused() -> None:
    message = share_id(KEY) + b"\4" * 65
    with pytest.raises(PeerFault):
        answer_viewer(KEY, message + hmac.digest(KEY, VIEWER + message, "sha256"))


def test_the_secret_of_a_link_needs_no_escapes() -> None:
    secret = LinkSecret.new(NodeId(bytes(range(32))))
    assert len(str(secret)) == 32
    assert str(secret).replace("-", "").replace("_", "").isalnum()
    assert secret_of(f"https://images.example.org/s#{secret}") == secret
