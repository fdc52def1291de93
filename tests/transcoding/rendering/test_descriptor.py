"""A rotated and cropped copy of a real image is similar to that image."""

import pytest
from PIL import Image
from pydicom.data import get_testdata_file
from pydicom.pixels import pixel_array

from meshpacs.features.research.teaching.case import is_descriptor, similarity
from meshpacs.transcoding.rendering.descriptor import describe

NAMES = """
    693_UNCI CT_small JPEG2000_UNC MR_small examples_jpeg2k examples_overlay examples_ybr_color
    JPGLosslessP14SV1_1s_1f_8b MR2_J2KI RG1_J2KI RG3_J2KI bad_sequence color-pl eCT_Supplemental
    emri_small explicit_VR-UN mlut_18 liver_1frame SC_rgb_rle OBXXXX1A
""".split()  # noqa: SIM905


def picture(name):
    values = pixel_array(get_testdata_file(f"{name}.dcm", download=False), index=0).astype(float)
    values -= values.min()
    whole = Image.fromarray((values * 255 / values.max()).astype("uint8"))
    whole.thumbnail((256, 256))
    return whole


@pytest.mark.expensive
@pytest.mark.filterwarnings("ignore::UserWarning")
def test_a_rotated_cropped_copy_ranks_in_the_top_3_of_20_real_images():
    pictures = {name: picture(name) for name in NAMES}
    known = {name: describe(each) for name, each in pictures.items()}
    for name, each in pictures.items():
        box = (0.05 * each.width, 0.08 * each.height, 0.93 * each.width, 0.96 * each.height)
        for degrees in (-10, 10):
            like = describe(each.rotate(degrees, Image.Resampling.BILINEAR).crop(box))
            ranked = sorted(known, key=lambda other, a=like: -similarity(a, known[other]))
            assert name in ranked[:3], (degrees, ranked.index(name))


@pytest.mark.parametrize("size", [(1, 1), (256, 1), (64, 64)])
def test_a_blank_picture_is_similar_to_nothing(size):
    assert not is_descriptor(describe(Image.new("L", size, 80)))
