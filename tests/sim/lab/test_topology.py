"""Overlays that the real protocol builds."""

import pytest

from meshpacs.common.ids import SECOND
from meshpacs.mesh.protocol.settings import Settings
from meshpacs_sim.lab.topology import grow_overlay

pytestmark = pytest.mark.expensive


def test_degrees_of_a_grown_overlay_stay_within_the_engines_limits() -> None:
    overlay, settings = grow_overlay(30, 3), Settings()
    degrees = [overlay.degree(node) for node in range(30)]
    assert overlay.connected
    assert min(degrees) >= settings.neighbours
    # A node dials even if it would accept no more links.
    assert max(degrees) <= settings.neighbours_most + settings.neighbours
    assert len(set(degrees)) > 3
    assert grow_overlay(30, 3) == overlay
    assert grow_overlay(30, 4).edges != overlay.edges


def test_small_overlays_are_complete_graphs() -> None:
    assert len(grow_overlay(Settings().full_mesh, 1).edges) == 8 * 7 // 2
    assert grow_overlay(1, 1).edges == ()


def test_an_overlay_that_is_frozen_or_does_not_settle_is_refused() -> None:
    unstable = Settings(full_mesh=2, neighbours=4, neighbours_most=1)
    with pytest.raises(ValueError, match=r"did not settle \(seed 1\)"):
        grow_overlay(8, 1, settings=unstable, patience_us=200 * SECOND)
    with pytest.raises(ValueError, match="does not grow"):
        grow_overlay(8, 1, settings=Settings(frozen_overlay=True))
