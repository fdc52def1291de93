"""An irregular file gives the copy, the metadata and the picture of the regular one."""

import copy
import io
import shutil
import struct
import subprocess

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st
from pydicom import uid
from pydicom.dataelem import RawDataElement
from pydicom.encaps import encapsulate
from pydicom.tag import Tag

from meshpacs.common.errors import Refused
from meshpacs.dataset.byte_stream import memory_reader
from meshpacs.dataset.part10 import read_file_meta
from meshpacs.transcoding.frames import FrameIndex
from meshpacs.transcoding.jobs import Rendering
from meshpacs.transcoding.transfer_syntax import can_render, decode, decode_frame
from tests.deidentification.samples import as_file, cleaned, image, inspected, item
from tests.json_xml.test_json_writer import written
from tests.transcoding.compressed_files import parsed
from tests.transcoding.rendering.test_image_formats import render

pytestmark = [
    pytest.mark.skipif(not can_render(), reason="pip install 'meshpacs[pixel]'"),
    pytest.mark.filterwarnings("ignore"),
]

SPELLINGS = {
    "DS": [lambda t: t.replace(".", ","), lambda t: f" {t}", lambda t: f"{t}\0x"],
    "IS": [lambda t: f"{t}.0", lambda t: f"{t},00"],
    "DA": [
        lambda t: f"{t[:4]}-{t[4:6]}-{t[6:]}", lambda t: f"{t[:4]}/{t[4:6]}/{t[6:]}",
        lambda t: f"{t[6:]}.{t[4:6]}.{t[:4]}",
    ],
    "TM": [lambda t: f"{t[:2]}:{t[2:4]}:{t[4:]}", lambda t: f"{t[:2]}.{t[2:4]}.{t[4:]}"],
    "DT": [lambda t: f"{t[:4]}-{t[4:6]}-{t[6:8]}T{t[8:10]}:{t[10:12]}:{t[12:]}"],
    "AS": [str.lower, lambda t: t.removeprefix("0")],
}  # fmt: skip

decimals = st.decimals("0.25", "4", places=2).map(str)
days = st.dates().filter(lambda day: day.year > 999).map(lambda day: f"{day:%Y%m%d}")
times = st.times().map(lambda time: f"{time:%H%M%S}")


@st.composite
def regular_images(draw):
    scale = {"RescaleSlope": draw(decimals), "RescaleIntercept": f"-{draw(decimals)}"}
    if draw(st.booleans()):
        groups = item(PixelValueTransformationSequence=[item(**scale)])
        scale = {"SharedFunctionalGroupsSequence": [groups]}
    return image(
        PixelSpacing=[draw(decimals), draw(decimals)], WindowCenter="60.5", WindowWidth="120.5",
        NumberOfFrames="1", InstanceNumber=str(draw(st.integers(0, 9999))), StudyDate=draw(days),
        PatientBirthDate=draw(days), StudyTime=draw(times),
        PatientAge=f"{draw(st.integers(1, 99)):03}Y", AcquisitionDateTime=draw(days) + draw(times),
        PixelData=struct.pack("<64H", *range(64)), **scale,
    )  # fmt: skip


def put(data, keyword, vr, raw):
    """Set an element that pydicom would refuse to write."""
    if "PixelData" in data:
        data["PixelData"].VR = "OW"
    data[keyword] = RawDataElement(Tag(keyword), vr, len(raw), raw, 0, False, True)
    data.set_original_encoding(False, True, data._character_set)
    return data


def respell(data, draw):
    for each in [*data]:
        for inner in each.value if each.VR == "SQ" else ():
            respell(inner, draw)
        if each.VR in SPELLINGS and draw(st.booleans()):
            values = each.value if each.VM > 1 else [each.value]
            text = "\\".join(map(draw(st.sampled_from(SPELLINGS[each.VR])), map(str, values)))
            put(data, each.tag, each.VR, text.encode() + b" " * (len(text) % 2))
    return data


def data_set(data):
    file = as_file(data)
    return file[read_file_meta(file, whole=True).offset :]


def picture(data):
    (found,) = render(data_set(data), Rendering(data.file_meta.TransferSyntaxUID, "image/png"))
    return found.size, found.tobytes()


@pytest.mark.expensive
@settings(max_examples=100, deadline=None, phases=[Phase.generate])
@given(regular_images(), st.data())
def test_the_form_of_a_value_changes_nothing(regular, data):
    irregular = respell(copy.deepcopy(regular), data.draw)
    assert written(data_set(irregular)) == written(data_set(regular))
    assert picture(irregular) == picture(regular)
    lost = inspected(irregular).series.lost  # a time can have the digits of the birth date
    assert lost == ("StudyTime",) or (cleaned(irregular), lost) == (cleaned(regular), ())


def test_a_picture_is_refused_rather_than_shown_with_another_scale():
    with pytest.raises(Refused, match="Rescale Slope"):
        picture(put(image(), "RescaleSlope", "DS", b"high"))
    assert picture(put(image(), "WindowWidth", "DS", b"wide")) == picture(image())


# ---------------------------------------------------------------- streams


def compressed(syntax, stream, **facts):
    data = image(syntax=syntax, PixelData=encapsulate([stream]), **facts)
    data["PixelData"].VR, data["PixelData"].is_undefined_length = "OB", True
    return data


def grey(bits, is_signed, **facts):
    """The values of an image, and the image in JPEG 2000 with any attributes."""
    import numpy as np
    from imagecodecs import jpeg2k_encode

    lowest, kind = -(is_signed << bits - 1), f"{'ui'[is_signed]}{1 + (bits > 8)}"
    values = np.linspace(lowest, lowest + 2**bits - 1, 64 * 64).astype(kind).reshape(64, 64)
    true = {"BitsStored": bits, "PixelRepresentation": int(is_signed), "Rows": 64, "Columns": 64}
    facts = true | facts
    stream = bytes(jpeg2k_encode(values, codecformat="j2k", bitspersample=bits))
    return values, compressed(
        uid.JPEG2000Lossless, stream, HighBit=facts["BitsStored"] - 1, **facts
    )


def colour(photometric, *, without=0, **options):
    """A JPEG image with any Photometric Interpretation, `without` the segment of one marker."""
    from PIL import Image

    Image.new("RGB", (16, 16), (200, 40, 40)).save(file := io.BytesIO(), "JPEG", **options)
    stream = file.getvalue()
    if without:
        at = stream.index(bytes([0xFF, without]))
        stream = stream[:at] + stream[at + 2 + stream[at + 3] :]
    return compressed(
        uid.JPEGBaseline8Bit, stream, Rows=16, Columns=16, SamplesPerPixel=3, BitsAllocated=8,
        BitsStored=8, HighBit=7, PlanarConfiguration=0, PhotometricInterpretation=photometric,
    )  # fmt: skip


WRONG_GREYS = [
    (16, False, {"BitsStored": 12}),
    (16, True, {"BitsStored": 12}),
    (12, False, {"BitsStored": 8, "BitsAllocated": 8}),
    (13, True, {"PixelRepresentation": 0}),
    (12, False, {"SamplesPerPixel": 3, "PhotometricInterpretation": "RGB"}),
    (12, False, {"BitsStored": 16, "PixelRepresentation": 1}),
]

WRONG_COLOURS = [
    ("RGB", {}),
    ("RGB", {"without": 0xE0, "subsampling": 1}),
    ("YBR_FULL", {"keep_rgb": True}),
]


@pytest.mark.parametrize(("bits", "is_signed", "facts"), WRONG_GREYS)
def test_bits_and_sign_follow_the_stream(bits, is_signed, facts):
    values, wrong = grey(bits, is_signed, **facts)
    decoded = parsed(decode(data_set(wrong), uid.JPEG2000Lossless, uid.ExplicitVRLittleEndian))
    assert (decoded.pixel_array == values).all()
    assert (cleaned(wrong, is_checked=True).pixel_array == values).all()
    assert not inspected(wrong).series.lost
    assert picture(wrong) == picture(grey(bits, is_signed)[1])


@pytest.mark.parametrize(("photometric", "options"), WRONG_COLOURS)
def test_colours_follow_the_stream(photometric, options):
    wrong = colour(photometric, **options)
    assert abs(cleaned(wrong, is_checked=True).pixel_array - [200, 40, 40]).max() < 4
    assert [*picture(wrong)[1][:3]] == pytest.approx([200, 40, 40], abs=4)


def test_a_stream_of_another_size_is_refused():
    _, wrong = grey(12, False, Rows=32, Columns=128)
    assert inspected(wrong).why == "undecodable"
    with pytest.raises(Refused):
        decode_frame(data_set(wrong), uid.JPEG2000Lossless)


@pytest.mark.skipif(not shutil.which("dcmcjpls"), reason="scripts/setup --peers installs DCMTK")
@pytest.mark.parametrize("program", ["dcmcjpls", "dcmcjpeg"])
@pytest.mark.parametrize(("is_signed", "stored", "value"), [(1, 0x0FFE, -2), (0, 0x8005, 5)])
def test_unused_bits_in_a_stream_are_no_values(tmp_path, program, is_signed, stored, value):
    data = image(PixelRepresentation=is_signed, PixelData=struct.pack("<2H", stored, 1) * 32)
    if not is_signed:
        data.add_new(0x6000_0102, "US", 15)
    (plain := tmp_path / "plain").write_bytes(as_file(data))
    subprocess.run([program, plain, packed := tmp_path / "packed"], check=True)
    assert {*cleaned(packed.read_bytes()).pixel_array.flat} == {value, 1}
    assert inspected(packed.read_bytes()).series.lost == (() if is_signed else ("PixelData",))


@pytest.mark.skipif(not shutil.which("dcmcjpeg"), reason="scripts/setup --peers installs DCMTK")
def test_a_signed_value_beyond_the_stored_bits_of_lossless_jpeg_is_named(tmp_path):
    data = image(PixelRepresentation=1, PixelData=struct.pack("<2h", -3024, -1) * 32)
    (plain := tmp_path / "plain").write_bytes(as_file(data))
    subprocess.run(["dcmcjpeg", plain, packed := tmp_path / "packed"], check=True)
    assert inspected(packed.read_bytes()).series.lost == ("PixelData",)


def test_planes_and_narrow_samples_follow_the_stream():
    import numpy as np
    from imagecodecs import jpeg2k_encode

    values = np.arange(64 * 64 * 3).astype("u1").reshape(64, 64, 3)
    stream = bytes(jpeg2k_encode(values, codecformat="j2k", mct=True))
    planes = colour("YBR_RCT")
    planes.update({"Rows": 64, "Columns": 64, "PlanarConfiguration": 1})
    planes.file_meta.TransferSyntaxUID, planes.PixelData = (
        uid.JPEG2000Lossless,
        encapsulate([stream]),
    )
    assert (cleaned(planes, is_checked=True).pixel_array == values).all()
    wide = {"BitsAllocated": 16, "BitsStored": 12, "HighBit": 11}
    for facts in wide, wide | {"PixelRepresentation": 1}, {"PlanarConfiguration": 1}:
        (wrong := colour("RGB", keep_rgb=True)).update(facts)
        assert abs(cleaned(wrong, is_checked=True).pixel_array - [200, 40, 40]).max() < 4


def test_the_values_of_a_stream_begin_at_its_lowest_bit():
    values, wrong = grey(12, False)
    wrong.HighBit = 15
    assert (cleaned(wrong, is_checked=True).pixel_array == values).all()


def test_no_pixels_are_invented_for_a_stream_that_ends_early():
    from PIL import Image

    picture = Image.linear_gradient("L").resize((64, 64))
    picture.paste(128, (32, 32, 64, 64))  # the grey of missing pixels
    picture.save(file := io.BytesIO(), "JPEG")
    facts = {"Rows": 64, "Columns": 64, "BitsAllocated": 8, "BitsStored": 8, "HighBit": 7}
    whole, half = file.getvalue(), file.getvalue()[:-100] + b"\xff\xd9"
    found = [inspected(compressed(uid.JPEGBaseline8Bit, e, **facts)).why for e in (whole, half)]
    assert found == [None, "undecodable"]


def test_full_chroma_under_the_label_of_halved_chroma_keeps_its_colours():
    def frames(label):
        return image(
            BitsAllocated=8, BitsStored=8, HighBit=7, SamplesPerPixel=3, PlanarConfiguration=0,
            NumberOfFrames=2, PhotometricInterpretation=label, PixelData=bytes(range(128)) * 3,
            RescaleSlope=None, RescaleIntercept=None,
        )  # fmt: skip

    wrong, right = frames("YBR_FULL_422"), frames("YBR_FULL")
    assert picture(wrong) == picture(right)
    assert (cleaned(wrong, is_checked=True).pixel_array == right.pixel_array).all()
    assert inspected(wrong).series.lost == ()
    read = memory_reader(stored := data_set(wrong))
    index = FrameIndex(read, len(stored), uid.ExplicitVRLittleEndian)
    assert read(*index.frame(read, 2).pieces[0]) == right.PixelData[192:]
