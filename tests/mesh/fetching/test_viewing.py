"""A fetch for a viewer requests little ahead, and first what the viewer wants."""

from types import SimpleNamespace

from meshpacs.mesh.fetching.fetch_plan import WINDOW_BYTES
from meshpacs.mesh.fetching.viewing import AHEAD_S, EXTRA_BYTES, Viewing

ENTRIES = [SimpleNamespace(sop_uid=name, root=name.upper()) for name in "abcde"]


def test_the_newest_request_is_first_and_without_an_order_neighbours_are_those_by_uid() -> None:
    viewing = Viewing()
    viewing.note_request("a", ())
    viewing.note_request("d", ())
    assert "".join(viewing.first(ENTRIES)) == "DAECB"


def test_images_of_other_series_and_unknown_ones_are_left_out() -> None:
    viewing = Viewing()
    viewing.note_request("b", "xbye")
    assert "".join(viewing.first(ENTRIES)) == "BE"
    viewing.note_request("z", "xbye")
    assert "".join(viewing.first(ENTRIES)) == "B"


def test_the_window_follows_the_speed_of_the_line() -> None:
    viewing, now_s, received = Viewing(), 0.0, 0
    assert viewing.window_bytes(now_s, received) == EXTRA_BYTES
    for bytes_per_s in (2_500_000, 100_000_000, 250_000):
        for _ in range(100):
            now_s, received = now_s + 0.01, received + bytes_per_s // 100
            window = viewing.window_bytes(now_s, received)
        least = min(bytes_per_s * AHEAD_S + EXTRA_BYTES, WINDOW_BYTES)
        assert least <= window <= min(1.1 * least, WINDOW_BYTES)
