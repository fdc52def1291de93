"""On each way in, the work grows no faster than the length of the header.

Work is counted, not timed: the calls of functions, and the bytes that are allocated between them.
"""

import io
import json
import sys
import threading
import tracemalloc
import zipfile
import zlib
from collections import Counter
from contextlib import contextmanager
from pathlib import Path
from random import Random
from types import SimpleNamespace

import pytest
from trio._core import _thread_cache

from meshpacs.archive.file_import.media_reader import Media
from meshpacs.common.errors import Refused
from meshpacs.dataset.part10 import MEDIA_DIRECTORY
from meshpacs.dataset.uids import DEFLATED
from meshpacs.features.migration.settings import Settings
from meshpacs.features.migration.source import Part
from meshpacs.node.incoming.tar_import import FilePacker
from meshpacs.web.dicomweb.migration_source import WebSource
from meshpacs.web.users import UserRole
from tests.costs import sampled
from tests.dataset.small_files import CT, element, fragments, instance, item, part10
from tests.dicom.running_server import run_dcmtk, running_server
from tests.node.whole_nodes import local_mesh
from tests.web.dicomweb.test_migration_source import server  # noqa: F401 - a fixture
from tests.web.page.browser import Browser

FACTOR = 8
"""Quadratic work grows 64 times; `check` allows 16."""

PIECE_BYTES = 4096


@pytest.fixture
def counted(monkeypatch):
    """Counts the work within a context, including that of threads which start from now on.

    The first context of each list of results only warms up.
    """
    work = Counter()

    def count(*_):
        if tracemalloc.is_tracing():
            now, peak = tracemalloc.get_traced_memory()
            tracemalloc.reset_peak()
            work["bytes"] += max(0, peak - work["now"])
            work["calls"] += 1
            work["now"] = now

    @contextmanager
    def counting(results):
        if not results:  # it pays for imports and caches, which would take seconds to trace
            yield
            results.append(None)
            return
        work.clear()
        tracemalloc.start()
        sys.setprofile(count)
        try:
            yield
        finally:
            sys.setprofile(None)
            tracemalloc.stop()
        results.append((work["calls"], work["bytes"]))

    monkeypatch.setattr(_thread_cache, "THREAD_CACHE", _thread_cache.ThreadCache())
    threading.setprofile(count)
    yield counting
    threading.setprofile(None)


def check(results):
    _, short, long = results
    assert all(b < 2 * FACTOR * a for a, b in zip(short, long, strict=True)), results


def long_file(shape, size, uid, patient_id=b""):
    """A file with a long part before its patient."""
    small = element(0x0008_1150, "UI", b"1.2\0")
    if shape == "items":
        long = element(0x0008_1140, "SQ", item(small) * 100 * size)
    elif shape == "elements":
        long = b"".join(element(0x0009_1000 + n, "LO", b"ab") for n in range(300 * size))
    else:
        long = element(0x0009_1001, "OB", Random(size).randbytes(size << 19))
    uids = (0x0008_0016, CT), (0x0008_0018, uid), (0x20_000D, f"{uid}.1"), (0x20_000E, f"{uid}.2")
    parts = [element(tag, "UI", value.encode()) for tag, value in uids]
    data = b"".join((*parts[:2], long, element(0x0010_0020, "LO", patient_id), *parts[2:]))
    if shape == "deflated":
        return part10(zlib.compress(data, 1, -zlib.MAX_WBITS), DEFLATED, uid)
    return part10(data, sop=uid)


def multipart(content, kind="application/dicom"):
    body = b"--p\r\nContent-Type: %b\r\n\r\n%b\r\n--p--\r\n" % (kind.encode(), content)
    return body, f'multipart/related; type="{kind}"; boundary=p'


class Ways:
    """Each method brings one file into the node."""

    def __init__(self, node, browser, folder, web_server):
        self.node, self.browser, self.file, self.server = node, browser, folder / "f", web_server

    async def post(self, path, body, kind=""):
        headers = {"sec-fetch-site": "same-origin", "content-type": kind, "x-title": "Letter"}
        reply = await self.browser._ask("POST", path, [*fragments(body, PIECE_BYTES)], headers)
        assert reply.status == 200, reply.body

    async def upload(self, file):
        await self.post(f"/upload/files?sizes={len(file)}", file)

    async def stow(self, file):
        await self.post("/dicomweb/studies", *multipart(file))

    async def c_store(self, file):
        self.file.write_bytes(file)
        async with running_server(self.node) as dicom:
            await run_dcmtk("storescu", dicom, "--max-send-pdu", str(PIECE_BYTES), str(self.file))

    async def import_file(self, file, issuer=""):
        self.file.write_bytes(file)
        async with self.node.import_paths([self.file], issuer=issuer) as importing:
            async for _ in importing:
                pass

    async def import_with_issuer(self, file):
        await self.import_file(file, "South")

    async def import_zip(self, file):
        with zipfile.ZipFile(packed := io.BytesIO(), "w") as out:
            out.writestr("f", file)
        await self.import_file(packed.getvalue())

    async def import_by_command(self, file):
        self.file.write_bytes(file)
        with FilePacker([self.file], self.file.parent) as packer:
            (package,) = packer
            await self.import_file(b"".join(package))

    async def migration(self, file):
        body, kind = multipart(file)
        self.server.answer = lambda _: (200, {"Content-Type": kind}, body)
        async with WebSource(Settings(self.server.address)).session() as session:
            sink = SimpleNamespace(file=lambda: self.node.receive_file("old"))
            await session.retrieve("wado", Part("1.2"), sink)


@pytest.fixture
async def ways(counted, tmp_path, server):  # noqa: F811
    async with local_mesh(tmp_path) as mesh:
        node = (await mesh.founder()).service
        await (browser := Browser(node, tmp_path / "web", UserRole.STAFF)).sign_in()
        yield Ways(node, browser, tmp_path, server)


def is_stored(ways, uid):
    return bool(ways.node.context.archive.study_entries(f"{uid}.1"))


@pytest.mark.expensive
@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    "way",
    sampled([
        "upload", "stow", "c_store", "import_file", "import_with_issuer", "import_zip",
        "import_by_command", "migration",
    ], every=8),
)  # fmt: skip
async def test_the_work_for_a_file_is_linear(ways, counted, way):
    for number, shape in enumerate(("value", "deflated", "elements", "items"), 1):
        results, has_id = [], way == "import_with_issuer" and shape != "deflated"
        for run, size in enumerate((1, 1, FACTOR)):
            file = long_file(shape, size, uid := f"1.{number}.{run}", b"77" * has_id)
            with counted(results):
                await getattr(ways, way)(file)
            assert is_stored(ways, uid)
        check(results)


@pytest.mark.expensive
@pytest.mark.parametrize("kind", sampled(["json", "xml"], every=2))
async def test_the_work_for_metadata_is_linear(ways, counted, kind):
    def xml(attributes):
        return "".join(
            f'<DicomAttribute tag="{tag}" vr="{each["vr"]}">'
            + "".join(
                f"<Item>{xml(value)}</Item>" if each["vr"] == "SQ" else f"<Value>{value}</Value>"
                for value in each["Value"]
            )
            + "</DicomAttribute>"
            for tag, each in attributes.items()
        )

    results = []
    for run, size in enumerate((1, 1, FACTOR)):
        uids = {"00080016": CT, "00080018": f"1.{run}", "0020000D": f"1.{run}.1", "0020000E": "1.9"}
        data = {tag: {"vr": "UI", "Value": [uid]} for tag, uid in uids.items()}
        data["00081140"] = {"vr": "SQ", "Value": [{"00081150": data["00080016"]}] * 100 * size}
        data["0040A160"] = {"vr": "UT", "Value": ["word " * 100_000 * size]}
        text = json.dumps([data]) if kind == "json" else f"<Model>{xml(data)}</Model>"
        with counted(results):
            body = multipart(text.encode(), f"application/dicom+{kind}")
            await ways.post("/dicomweb/studies", *body)
        assert is_stored(ways, f"1.{run}")
    check(results)


@pytest.mark.expensive
async def test_the_work_for_an_attachment_is_linear(ways, counted):
    await ways.import_file(instance())
    results = []
    for size in (1, 1, FACTOR):
        with counted(results):
            await ways.post("/attach/1.2.3.1", b"%PDF-1.4\n%" + b"a" * (size << 19) + b"\n%%EOF")
    check(results)


def test_a_photo_with_very_many_exif_segments_is_refused_unread():
    photos = pytest.importorskip("meshpacs.transcoding.rendering.photos")
    with pytest.raises(Refused, match="segments of EXIF"):
        photos.convert_photo(b"\xff\xd8" + b"\xff\xe1\0\x08Exif\0\0" * 65, None, None)


def test_the_work_for_a_dicomdir_of_files_in_lower_case_is_linear(tmp_path: Path, counted):
    results = []
    for count in (10, 10, 10 * FACTOR):
        for number in range(count):
            (tmp_path / f"im{number}").touch()
        records = (item(element(0x0004_1500, "CS", b"IM%d" % n)) for n in range(count))
        data = element(0x0004_1220, "SQ", b"".join(records))
        (tmp_path / "DICOMDIR").write_bytes(part10(data, sop_class=MEDIA_DIRECTORY))
        with counted(results), Media() as media:
            assert (
                sum("im" in Path(e.name).name for e in media.find([tmp_path / "DICOMDIR"])) == count
            )
    check(results)
