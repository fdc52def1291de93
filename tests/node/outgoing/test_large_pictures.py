"""A small picture of a large image looks like the reduced whole picture, and costs less."""

import io
from types import SimpleNamespace

import pydicom
import pytest
import trio

from meshpacs.common.structs import replace
from meshpacs.dataset.byte_stream import memory_reader
from meshpacs.dataset.uids import EXPLICIT_LITTLE
from meshpacs.node.outgoing.frames import InstanceFrames
from meshpacs.transcoding.frames import FrameIndex
from meshpacs.transcoding.jobs import DESCRIPTOR_TYPE, LENGTH, Region, Rendering
from meshpacs.transcoding.transfer_syntax import check_size

np = pytest.importorskip("numpy")
Image = pytest.importorskip("PIL.Image")
image_formats = pytest.importorskip("meshpacs.transcoding.rendering.image_formats")

ROWS, COLUMNS = 803, 600
WINDOW = {"WindowCenter": 2000, "WindowWidth": 4000}
WHOLE = Rendering(media_type="image/png")
THUMBNAIL = replace(WHOLE, viewport=(50, 50), overlays=False)


def slope():
    return np.add.outer(2 * np.arange(ROWS), 3 * np.arange(COLUMNS))


def large_image(pixels, **facts):
    image = pydicom.Dataset()
    image.file_meta = pydicom.FileMetaDataset()
    image.set_pixel_data(pixels.astype("<u2"), "MONOCHROME2", 12)
    image.update(facts)
    del image.file_meta
    return image


def rendered(image, rendering):
    """The answer, and the share of the data set that the decoder process has got for it."""
    image.save_as(out := io.BytesIO(), implicit_vr=False, little_endian=True)
    data, sizes = out.getvalue(), []

    async def render(job, excerpt):
        sizes.append(len(sent := b"".join(excerpt())))
        return image_formats.render(sent, job, check_size)[LENGTH.size :]

    read = memory_reader(data)
    index = FrameIndex(read, len(data), EXPLICIT_LITTLE)
    frames = InstanceFrames(None, index, read, None, SimpleNamespace(rendered=render))
    return trio.run(frames.rendered, rendering), sizes[0] / len(data)


def difference(image, rendering):
    """The most greys by which a picture differs from the whole one, reduced to its size."""
    whole = replace(rendering, viewport=None)
    small, large = (Image.open(io.BytesIO(rendered(image, job)[0])) for job in (rendering, whole))
    scale = 50 / max(large.size)
    assert small.size == (round(large.width * scale), round(large.height * scale))
    return abs(np.asarray(small, int) - np.asarray(large.resize(small.size), int)).max()


@pytest.mark.parametrize("facts", [{}, {"PixelSpacing": [1, 2]}, {"PixelAspectRatio": [3, 2]}])
def test_a_thumbnail_needs_only_some_rows_and_keeps_its_shape(facts):
    image = large_image(slope(), **WINDOW, **facts)
    assert rendered(image, THUMBNAIL)[1] < 0.3
    assert difference(image, THUMBNAIL) <= 2


def test_a_thumbnail_shows_the_requested_frame():
    image = large_image(np.stack([slope(), slope()[::-1]]), **WINDOW)
    assert difference(image, replace(THUMBNAIL, frames=(2,))) <= 2


def test_the_lines_of_a_grid_do_not_become_broad_stripes():
    pixels = slope()
    pixels[::4] += 200  # 13 greys; the rows of the thumbnail are about four apart
    assert difference(large_image(pixels, **WINDOW), THUMBNAIL) <= 5


@pytest.mark.parametrize("facts", [{}, WINDOW | {"WindowWidth": 0}, {"PixelPaddingValue": 0}])
@pytest.mark.parametrize("row", [401, 402])
def test_an_automatic_window_counts_every_pixel(facts, row):
    pixels = slope() // 4
    pixels[row, 7] = 4000
    assert difference(large_image(pixels, **facts), THUMBNAIL) <= 2


@pytest.mark.parametrize("row", [401, 402])
def test_a_thin_line_of_an_overlay_stays_visible(row):
    image, line = large_image(0 * slope(), **WINDOW), np.zeros((ROWS, COLUMNS), bool)
    line[row] = True
    image.add_new(0x6000_0010, "US", ROWS)
    image.add_new(0x6000_0011, "US", COLUMNS)
    image.add_new(0x6000_3000, "OB", np.packbits(line, bitorder="little").tobytes())
    picture, _ = rendered(image, replace(THUMBNAIL, overlays=True))
    assert np.asarray(Image.open(io.BytesIO(picture))).max(axis=0).min() >= 8


def test_a_region_is_cut_from_all_rows():
    image = large_image(slope(), **WINDOW)
    assert difference(image, replace(THUMBNAIL, region=Region(100, 300, 400, 500))) <= 2


def test_a_descriptor_is_that_of_all_pixels_as_in_stored_ones():
    image = large_image(np.random.default_rng(1).integers(4000, size=(ROWS, COLUMNS)), **WINDOW)
    whole = Image.open(io.BytesIO(rendered(image, WHOLE)[0]))
    expected = image_formats.describe(whole.resize((37, 50), Image.Resampling.BICUBIC))
    assert rendered(image, replace(THUMBNAIL, media_type=DESCRIPTOR_TYPE))[0] == expected


def test_rows_of_eight_bits_are_sampled_too():
    image = large_image(slope(), WindowCenter=100, WindowWidth=200)
    image.update({"BitsAllocated": 8, "BitsStored": 8, "HighBit": 7})
    image.PixelData = (slope() // 16).astype("u1").tobytes()
    assert rendered(image, THUMBNAIL)[1] < 0.3
    assert difference(image, THUMBNAIL) <= 2
