"""Frames as viewers and client libraries request them."""

import random
from pathlib import Path

import pytest
from pydicom import dcmread
from pydicom.data import get_testdata_file
from pydicom.encaps import encapsulate, generate_frames

from meshpacs.common.errors import LocalFault
from meshpacs.dataset.uids import EXPLICIT_LITTLE, SYNTAX_KEYWORDS
from meshpacs.transcoding.transfer_syntax import installed
from meshpacs.web import content_encoding
from meshpacs.web.dicomweb.http.media_types import parse_accept
from meshpacs.web.dicomweb.wado.frames import FrameFormat, choose_format, read_frame_list
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.whole_nodes import local_mesh
from tests.web.dicomweb.web_client import web_client

JPEG = SYNTAX_KEYWORDS["JPEGBaseline8Bit"]
MPEG = SYNTAX_KEYWORDS["MPEG4HP41"]
OHIF = "multipart/related; type=application/octet-stream; transfer-syntax=*"
PARTS, ALONE = FrameFormat(False, True), FrameFormat(False, False)
DECODED_PARTS, DECODED_ALONE = FrameFormat(True, True), FrameFormat(True, False)


@pytest.mark.parametrize(
    ("accept", "plain", "jpeg", "video"),
    [
        (OHIF, PARTS, PARTS, PARTS),
        (OHIF.replace("application/octet-stream", '"application/octet-stream"'),
         PARTS, PARTS, PARTS),
        ("*/*", PARTS, PARTS, ALONE),
        ('multipart/related; type="application/octet-stream"', PARTS, DECODED_PARTS, None),
        (f"multipart/related; type=application/octet-stream; transfer-syntax={EXPLICIT_LITTLE}",
         PARTS, DECODED_PARTS, None),
        ("application/octet-stream", ALONE, DECODED_ALONE, None),
        ('multipart/related; type="image/jpeg"', None, PARTS, None),
        (f'multipart/related; type="image/jpeg"; transfer-syntax={JPEG}', None, PARTS, None),
        ("image/jpeg", None, ALONE, None),
        ('multipart/related; type="image/jp2", multipart/related; type=image/*', None, PARTS, None),
        ("video/mp4, image/x-jls", None, None, ALONE),
        ("text/html", None, None, None),
    ],
)  # fmt: skip
def test_frames_come_as_stored_or_uncompressed(accept, plain, jpeg, video):
    media = parse_accept(accept)
    assert choose_format(media, EXPLICIT_LITTLE, decodable=False) == plain
    assert choose_format(media, JPEG, decodable=True) == jpeg
    assert choose_format(media, MPEG, decodable=False) == video
    decoded = jpeg is not None and jpeg.decoded
    assert choose_format(media, JPEG, decodable=False) == (None if decoded else jpeg)


@pytest.mark.parametrize("text", ["0", "", "1,", "x", "1-3", "1," * 1_000 + "1", "-1", "²"])
def test_a_list_of_frames_has_numbers_from_one(text):
    assert read_frame_list("3,1,2") == (3, 1, 2)
    with pytest.raises(LocalFault):
        read_frame_list(text)


@pytest.mark.expensive
async def test_a_client_gets_frames_of_images_here_and_elsewhere(tmp_path):
    names = ("SC_rgb_rle_2frame.dcm", "emri_small.dcm", "JPEG2000.dcm", "image_dfl.dcm")
    paths = {name: Path(get_testdata_file(name)) for name in names}
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Süd", nord)
        first, *others = [(name, path.read_bytes()) for name, path in paths.items()]
        await nord.take_in(tmp_path / "a", dict([first]))
        await sued.take_in(tmp_path / "b", dict(others))
        async with web_client(nord.service, tmp_path) as web:
            for path in paths.values():
                file = dcmread(path)
                uids = file.StudyInstanceUID, file.SeriesInstanceUID, file.SOPInstanceUID
                address = "/studies/{}/series/{}/instances/{}/frames/".format(*uids)
                count = int(file.get("NumberOfFrames") or 1)
                pixels = file.pixel_array.reshape(count, -1)
                if file.file_meta.TransferSyntaxUID.is_encapsulated:
                    stored = list(generate_frames(file.PixelData, number_of_frames=count))
                else:
                    stored = [frame.tobytes() for frame in pixels]
                parts = await web.get(f"{address}{count},1", OHIF)
                assert parts.status_code == 200
                content = parts.content
                assert stored[-1] in content[: len(content) // 2 + 400]
                assert stored[0] in content
                assert f"transfer-syntax={EXPLICIT_LITTLE}".encode() in content or (
                    file.file_meta.TransferSyntaxUID.encode() in content
                )
                if installed():
                    alone = await web.get(f"{address}{count}", "application/octet-stream")
                    assert alone.content == pixels[-1].tobytes()
                    assert await web("retrieve_instance_frames", *uids, [1]) in (
                        [stored[0]], [pixels[0].tobytes()],
                    )  # fmt: skip
                assert (await web.get(f"{address}{count + 1}", OHIF)).status_code == 400
                assert (await web.get(f"{address}1", "text/html")).status_code == 406


async def test_a_browser_plays_a_part_of_a_video(tmp_path):
    file = dcmread(get_testdata_file("SC_rgb_jpeg_dcmtk.dcm"))
    stream = random.Random(1).randbytes(2_000_000)
    file.file_meta.TransferSyntaxUID = MPEG
    file.NumberOfFrames = 90
    file.PixelData = encapsulate([stream[:1_000_000], stream[1_000_000:]], has_bot=False)
    file.save_as(tmp_path / "video.dcm")
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        await node.take_in(tmp_path / "in", {"a": (tmp_path / "video.dcm").read_bytes()})
        async with web_client(node.service, tmp_path) as web:
            uids = file.StudyInstanceUID, file.SeriesInstanceUID, file.SOPInstanceUID
            path = "/studies/{}/series/{}/instances/{}/frames/1".format(*uids)
            whole = await web.get(path, "*/*")
            assert (whole.status_code, whole.content) == (200, stream)
            assert whole.headers["content-type"] == f"video/mp4; transfer-syntax={MPEG}"
            for wanted, part in (
                ("bytes=0-", stream),
                ("bytes=999990-1000009", stream[999_990:1_000_010]),
                ("bytes=-7", stream[-7:]),
                ("bytes=5-99999999", stream[5:]),
            ):
                web.session.headers["Range"] = wanted
                found = await web.get(path, "*/*")
                assert (found.status_code, found.content) == (206, part)
                first = stream.index(part) if len(part) > 7 else len(stream) - 7
                place = f"bytes {first}-{first + len(part) - 1}/{len(stream)}"
                assert found.headers["content-range"] == place
            web.session.headers["Range"] = "bytes=9999999-"
            behind = await web.get(path, "*/*")
            assert behind.status_code == 416
            assert behind.headers["content-range"] == f"bytes */{len(stream)}"
            for ignored in ("bytes=1-2,5-6", "lines=1-2", "bytes=9-3", "bytes=-"):
                web.session.headers["Range"] = ignored
                assert (await web.get(path, "*/*")).status_code == 200
            assert (await web.get(path + ",2", "*/*")).status_code in (400, 406)


async def test_an_image_without_pixels_has_no_frames(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        await node.take_in(tmp_path / "in", {"a": instance(1, series="1")})
        async with web_client(node.service, tmp_path) as web:
            path = f"/studies/{STUDY}/series/{STUDY}.1/instances/{STUDY}.1.1/frames/1"
            refused = await web.get(path, OHIF)
            assert refused.status_code == 400
            assert refused.json()["mend"]


@pytest.mark.parametrize("coding", [None, "gzip"])
async def test_frames_of_several_chunks_arrive_whole(tmp_path, monkeypatch, coding):
    monkeypatch.setattr(content_encoding, "is_loopback", lambda _: False)
    file = dcmread(get_testdata_file("CT_small.dcm"))
    file.Rows, file.Columns, file.NumberOfFrames = 1100, 1000, 2
    stored = [random.Random(seed).randbytes(22_000) * 100 for seed in (1, 2)]
    stored = [frame.translate(bytes(range(16)) * 16) for frame in stored]  # so that they compress
    file.PixelData = b"".join(stored)
    file.save_as(tmp_path / "large.dcm")
    uids = file.StudyInstanceUID, file.SeriesInstanceUID, file.SOPInstanceUID
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        await node.take_in(tmp_path / "in", {"a": (tmp_path / "large.dcm").read_bytes()})
        async with web_client(node.service, tmp_path) as web:
            web.session.headers.update({"Prefer": "compressed", "Accept-Encoding": coding or ""})
            assert await web("retrieve_instance_frames", *uids, [2, 1]) == stored[::-1]
            path = "/studies/{}/series/{}/instances/{}/frames/2".format(*uids)
            alone = await web.get(path, "application/octet-stream")
    assert (alone.content, alone.headers.get("content-encoding")) == (stored[1], coding)
