"""The demo's head CT is a stack with the values of tissues, and opens on its tumour."""

import numpy as np
import pytest

from testbed.head_phantom import SLICES, SPACING, head_ct


@pytest.mark.expensive
def test_the_tumour_is_largest_in_the_middle_slice_and_on_the_patients_left():
    slices = [*head_ct(30, seed=1)]
    steps = np.diff([float(each.ImagePositionPatient[2]) for each in slices])
    assert (len(slices), {*steps}) == (SLICES, {slices[0].SliceThickness})
    volume = np.array([each.pixel_array for each in slices], int) - 1024
    dense = ((volume > 55) & (volume < 70))[10:-10, 85:125, 195:235].sum(axis=(1, 2))
    assert abs(10 + dense.argmax() - (SLICES - 1) // 2) <= 1
    assert dense.max() * SPACING**2 > 400
    middle = volume[(SLICES - 1) // 2]
    assert (middle[0, 0] < -980, middle.max() > 1000) == (True, True)
