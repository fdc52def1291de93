"""An upload goes to the disk as it arrives, and one that is too large is not read."""

import tracemalloc

import pytest
from starlette.requests import Request

from meshpacs.common.errors import LocalFault
from meshpacs.common.limits import MIB
from meshpacs.web.uploads import uploaded_file
from tests.dataset.small_files import instance
from tests.features.export.test_archive_export import take_in
from tests.node.whole_nodes import local_mesh


def request(pieces, headers=()):
    async def receive():
        piece = next(pieces, b"")
        return {"type": "http.request", "body": piece, "more_body": bool(piece)}

    return Request({"type": "http", "headers": headers}, receive)


@pytest.mark.parametrize(("headers", "unread"), [([(b"content-length", b"9")], 9), ([], 3)])
async def test_too_large_a_body_is_refused_as_soon_as_that_is_known(tmp_path, headers, unread):
    pieces = iter([b"x"] * 9)
    async with local_mesh(tmp_path) as mesh:
        node = (await mesh.founder()).service
        with pytest.raises(LocalFault, match="large"):
            async with uploaded_file(
                node, request(pieces, headers), 5, lambda: LocalFault("large")
            ):
                pass
    assert len([*pieces]) == unread


@pytest.mark.expensive
async def test_a_large_document_is_attached_without_being_in_memory(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await take_in(nord, instance("1.1.1.1", study="1.1", series="1.1.1", PatientID="1"))
        tracemalloc.start()
        try:
            pieces = iter([b"%PDF-1.4\n", *[bytes(MIB)] * 40])
            async with uploaded_file(nord.service, request(pieces)) as file:
                await nord.service.attachments.attach("1.1", file, "Scan")
            assert tracemalloc.get_traced_memory()[1] < 15 * MIB
        finally:
            tracemalloc.stop()
        assert not file.path.exists()
