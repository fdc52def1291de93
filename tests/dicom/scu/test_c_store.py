"""C-STORE as SCU: which transfer syntaxes are proposed and sent (PS3.5 annex A)."""

import io
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pydicom
import pytest
import structlog.testing
from pydicom.uid import UID

from meshpacs.common.instances import InstanceEntry, content_root
from meshpacs.dataset.uids import (
    DECODABLE_SYNTAXES,
    DEFLATED,
    EXPLICIT_BIG,
    EXPLICIT_LITTLE,
    IMPLICIT_LITTLE,
    STUDY_ROOT_GET,
    SYNTAX_KEYWORDS,
    UNCOMPRESSED_SYNTAXES,
)
from meshpacs.dicom.ae_registry import RemoteAe
from meshpacs.dicom.protocol.negotiation import Agreement, Context, preferred_for_sending
from meshpacs.dicom.protocol.pdu import RoleSelection
from meshpacs.dicom.scu.c_store import CannotSend, context_for, pairs_for, syntaxes_for
from meshpacs.transcoding.transfer_syntax import installed
from meshpacs.transcoding.worker_pool import DecoderPool
from testbed.nodes import free_ports
from tests.costs import sampled
from tests.dicom.running_server import (
    CT,
    FakeAeRegistry,
    RunningServer,
    run_dcmtk,
    run_failing_dcmtk,
    running_server,
)
from tests.dicom.running_server import PLAIN as FIND_PLAIN
from tests.dicom.scp.retrieving_client import connected, get
from tests.dicom.scp.test_c_get_move import MOVE_PAIRS, ONE, move, storescp
from tests.node.fake_node_service import FakeNodeService
from tests.node.sample_views import STUDY
from tests.node.whole_nodes import LocalNode, local_mesh
from tests.transcoding.compressed_files import find

SV1, J2K, JPEG, RLE = (
    SYNTAX_KEYWORDS[k]
    for k in ("JPEGLosslessSV1", "JPEG2000Lossless", "JPEGBaseline8Bit", "RLELossless")
)
needs_extra = pytest.mark.skipif(not installed(), reason="pip install 'meshpacs[pixel]'")


def entry(number: int, syntax: str) -> InstanceEntry:
    return InstanceEntry(f"{STUDY}.{number}", CT, STUDY, "CT", syntax, 4, content_root(4, b""))


# ---------------------------------------------------------------- choice of the transfer syntax


def test_the_stored_transfer_syntax_is_tried_first() -> None:
    assert syntaxes_for(entry(1, J2K), frozenset(), None) == (J2K,)
    assert syntaxes_for(entry(1, J2K), DECODABLE_SYNTAXES, None) == (J2K, *UNCOMPRESSED_SYNTAXES)
    assert syntaxes_for(entry(1, EXPLICIT_BIG), frozenset(), None) == (
        EXPLICIT_BIG,
        EXPLICIT_LITTLE,
        IMPLICIT_LITTLE,
        DEFLATED,
    )


def test_a_preferred_transfer_syntax_is_tried_before_the_stored_one() -> None:
    assert syntaxes_for(entry(1, J2K), DECODABLE_SYNTAXES, IMPLICIT_LITTLE)[:2] == (
        IMPLICIT_LITTLE,
        J2K,
    )
    assert syntaxes_for(entry(1, J2K), frozenset(), IMPLICIT_LITTLE) == (J2K,)
    assert (
        syntaxes_for(entry(1, J2K), DECODABLE_SYNTAXES, SV1)[0] == J2K
    )  # instances are never compressed
    assert preferred_for_sending(frozenset(), None) == ()
    assert preferred_for_sending(frozenset(), SV1) == (SV1,)
    assert preferred_for_sending(DECODABLE_SYNTAXES, SV1) == (SV1, *UNCOMPRESSED_SYNTAXES)


def test_only_possible_transfer_syntaxes_are_proposed() -> None:
    assert pairs_for([entry(1, J2K)]) == ((CT, (J2K,)),)
    assert pairs_for([entry(1, J2K), entry(2, J2K)], DECODABLE_SYNTAXES) == (
        (CT, (J2K,)),
        (CT, UNCOMPRESSED_SYNTAXES),
    )
    assert pairs_for([entry(1, EXPLICIT_LITTLE)], DECODABLE_SYNTAXES, IMPLICIT_LITTLE) == (
        (CT, (IMPLICIT_LITTLE,)),
        (CT, (EXPLICIT_LITTLE,)),
        (CT, UNCOMPRESSED_SYNTAXES),
    )


def test_the_error_says_if_the_pixel_extra_would_help() -> None:
    agreement = Agreement({1: Context(1, CT, EXPLICIT_LITTLE, scp=True)}, 0, {})
    with pytest.raises(CannotSend) as without:
        context_for(entry(1, J2K), agreement, to_scp=True)
    assert "stored in JPEG2000Lossless" in str(without.value)
    assert "ExplicitVRLittleEndian was accepted" in str(without.value)
    assert "pip install 'meshpacs[pixel]'" in str(without.value)
    for syntax, decodable in (
        (SYNTAX_KEYWORDS["MPEG4HP41"], frozenset[str]()),
        (J2K, frozenset({JPEG})),
    ):
        with pytest.raises(CannotSend) as caught:
            context_for(entry(1, syntax), agreement, to_scp=True, decodable=decodable)
        assert "pip" not in str(caught.value)
    with pytest.raises(CannotSend, match="nothing was accepted"):
        context_for(entry(1, J2K), Agreement({}, 0, {}), to_scp=True)


class PreferringRegistry(FakeAeRegistry):
    """An AE registry in which all AEs prefer one transfer syntax."""

    def __init__(self, prefer: str, *known: RemoteAe) -> None:
        self.prefer, self.known = prefer, known

    def prefers(self, title: str, host: str) -> str | None:
        del title, host
        return self.prefer

    def destination(self, title: str) -> tuple[RemoteAe, ...]:
        return tuple(known for known in self.known if known.title == title)


MANY = (SV1, IMPLICIT_LITTLE, EXPLICIT_LITTLE, J2K)


@pytest.mark.parametrize(
    ("decodable", "prefer", "taken"),
    [
        (frozenset(), None, SV1),  # the first proposed
        (DECODABLE_SYNTAXES, None, EXPLICIT_LITTLE),
        (DECODABLE_SYNTAXES, J2K, J2K),
        (frozenset(), IMPLICIT_LITTLE, IMPLICIT_LITTLE),
        (frozenset(), JPEG, SV1),  # not proposed
    ],
)
async def test_the_contexts_of_a_get_are_accepted_for_what_will_be_sent(
    decodable: frozenset[str], prefer: str | None, taken: str
) -> None:
    holder = FakeNodeService(held={entry(1, taken): b"abcd"}, decodable=decodable)
    pairs = ((STUDY_ROOT_GET, FIND_PLAIN), (CT, MANY))
    roles = (RoleSelection(CT, scu=False, scp=True),)
    registry = PreferringRegistry(prefer) if prefer else FakeAeRegistry()
    async with (
        running_server(holder, ae_registry=registry) as server,
        server.associate(pairs=pairs, roles=roles) as requestor,
    ):
        assert requestor.agreement.of(CT)[0].transfer_syntax == taken
        result = await get(requestor, ONE)
    assert result.instances == {f"{STUDY}.1": b"abcd"}


async def test_for_storage_the_first_proposed_transfer_syntax_is_accepted() -> None:
    async with (
        running_server(FakeNodeService(decodable=DECODABLE_SYNTAXES)) as server,
        server.associate(pairs=((CT, MANY),)) as requestor,
    ):
        assert requestor.agreement.of(CT)[0].transfer_syntax == SV1


@pytest.mark.parametrize("prefer", ["ExplicitVRBigEndian", IMPLICIT_LITTLE])
async def test_a_move_sends_the_preferred_transfer_syntax(prefer: str) -> None:
    receiver = FakeNodeService()
    holder = FakeNodeService(held={entry(1, J2K): b"abcd", entry(2, EXPLICIT_LITTLE): b"abcd"})
    holder.decodable = DECODABLE_SYNTAXES
    async with running_server(receiver, "WARD") as ward:
        registry = PreferringRegistry("", RemoteAe("WARD", ward.host, ward.port, prefer=prefer))
        async with connected(holder, ae_registry=registry, pairs=MOVE_PAIRS) as requestor:
            assert (await move(requestor, "WARD")).counts == (None, 2, 0, 0)
    uid = SYNTAX_KEYWORDS.get(prefer, prefer)
    assert sorted(receiver.arrived) == [f"{STUDY}.{n} in {uid}".encode() for n in (1, 2)]


# ------------------------------------------------------------- DCMTK and pynetdicom with real nodes

KINDS = (
    "MR_small_implicit.dcm",
    "MR_small.dcm",
    "MR_small_bigendian.dcm",
    "image_dfl.dcm",
    "SC_rgb_jpeg_dcmtk.dcm",
    "SC_rgb_jpeg_gdcm.dcm",
    "MR_small_jpeg_ls_lossless.dcm",
    "MR_small_jp2klossless.dcm",
    "MR_small_RLE.dcm",
)
"""One file in each of nine transfer syntaxes: four without compression, JPEG baseline and lossless,
JPEG-LS, JPEG 2000 and RLE."""

UID_ROOT = "1.2.826.0.1.3680043.8.498.7"


def one_study() -> dict[str, bytes]:
    """The files as instances of one study, otherwise unchanged."""
    study: dict[str, bytes] = {}
    for number, name in enumerate(KINDS):
        found = pydicom.dcmread(find(name))
        found.StudyInstanceUID, found.SeriesInstanceUID = UID_ROOT, f"{UID_ROOT}.1"
        found.SOPInstanceUID = UID(f"{UID_ROOT}.1.{number}")
        found.file_meta.MediaStorageSOPInstanceUID = found.SOPInstanceUID
        found.PatientID, found.PatientName = "7", "Test"
        out = io.BytesIO()
        found.save_as(out)
        study[name] = out.getvalue()
    return study


WANTED = ("-S", "-k", "QueryRetrieveLevel=STUDY", "-k", f"StudyInstanceUID={UID_ROOT}")


@asynccontextmanager
async def node_with_study(folder: Path) -> AsyncIterator[tuple[LocalNode, RunningServer]]:
    """A node with this study, and its DICOM server."""
    async with local_mesh(folder) as nodes:
        node = await nodes.founder()
        await node.take_in(folder / "n", one_study())
        async with running_server(node.service) as server:
            yield node, server


def pixels(found: Any, **options: Any) -> Any:
    from pydicom.pixels.utils import pixel_array

    return pixel_array(found, **options)


@pytest.mark.slow
@pytest.mark.live
@needs_extra
@pytest.mark.filterwarnings("ignore")  # pydicom warns about some of the files
@pytest.mark.timeout(180)
@pytest.mark.parametrize("options", [(), ("+xs",), ("+xv",), ("+xi",), ("+xb",)])
async def test_getscu_receives_all_transfer_syntaxes_decoded(
    tmp_path: Path, options: tuple[str, ...]
) -> None:
    (tmp_path / "received").mkdir()
    async with node_with_study(tmp_path) as (_, server):
        output = await run_dcmtk(
            "getscu", server, *options, *WANTED, "-od", str(tmp_path / "received")
        )
    received = {
        f.SOPInstanceUID: f for f in map(pydicom.dcmread, (tmp_path / "received").iterdir())
    }
    assert len(received) == len(KINDS), output
    for number, name in enumerate(KINDS):
        original, received_file = pydicom.dcmread(find(name)), received[f"{UID_ROOT}.1.{number}"]
        assert (
            received_file.file_meta.TransferSyntaxUID == EXPLICIT_LITTLE
        )  # which it always proposes, too
        raw = original.file_meta.TransferSyntaxUID != JPEG
        assert (pixels(received_file, raw=True) == pixels(original, raw=raw)).all(), name
        if not raw:
            assert received_file.LossyImageCompression == "01"
            assert received_file.PhotometricInterpretation == "RGB"


@pytest.mark.slow
@pytest.mark.live
@needs_extra
@pytest.mark.filterwarnings("ignore")
@pytest.mark.timeout(180)
@pytest.mark.parametrize(
    ("options", "prefer", "kept"),
    [((), "", 0), (("+xi",), "", 0), (("+xb",), "", 0), (("+xa",), "", 9), (("+xa",), RLE, 9)],
)
async def test_movescu_converts_all_transfer_syntaxes_for_the_destination(
    tmp_path: Path, options: tuple[str, ...], prefer: str, kept: int
) -> None:
    (port,) = free_ports(1)
    async with local_mesh(tmp_path) as nodes, storescp(tmp_path / "received", port, *options):
        node = await nodes.founder()
        await node.take_in(tmp_path / "n", one_study())
        registry = PreferringRegistry("", RemoteAe("WARD", "127.0.0.1", port, prefer=prefer))
        async with running_server(node.service, ae_registry=registry) as server:
            output = await run_dcmtk("movescu", server, "-aem", "WARD", *WANTED)
    received = {
        f.SOPInstanceUID: f for f in map(pydicom.dcmread, (tmp_path / "received").iterdir())
    }
    assert len(received) == len(KINDS), output
    same = 0
    for number, name in enumerate(KINDS):
        original, received_file = pydicom.dcmread(find(name)), received[f"{UID_ROOT}.1.{number}"]
        stored = original.file_meta.TransferSyntaxUID
        same += received_file.file_meta.TransferSyntaxUID == stored
        raw = stored != JPEG or received_file.file_meta.TransferSyntaxUID == JPEG
        assert (pixels(received_file, raw=raw) == pixels(original, raw=raw)).all(), name
        if options == ("+xi",):
            assert received_file.file_meta.TransferSyntaxUID == IMPLICIT_LITTLE
        elif not kept:
            assert not received_file.file_meta.TransferSyntaxUID.is_encapsulated
    assert same == kept or not kept


@pytest.mark.timeout(180)
@pytest.mark.parametrize(
    ("options", "count"), [((), 4), (("+xs",), 1), (("+xv",), 1), (("+xi",), 4), (("+xr",), 1)]
)
async def test_without_the_pixel_extra_only_uncompressed_instances_are_converted(
    tmp_path: Path, options: tuple[str, ...], count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("meshpacs.transcoding.worker_pool.installed", lambda: False)
    (tmp_path / "received").mkdir()
    with structlog.testing.capture_logs() as logs:
        async with node_with_study(tmp_path) as (_, server):
            await run_failing_dcmtk(
                "getscu", server, *options, *WANTED, "-od", str(tmp_path / "received")
            )
    assert len(list((tmp_path / "received").iterdir())) == count
    refused = [line for line in logs if line["event"] == "dicom_instances_not_sent"]
    assert sum(line["failed"] for line in refused) == len(KINDS) - count
    reasons = [words for line in refused for words in line["reasons"].items()]
    compressed = sum(count for words, count in reasons if "pip install 'meshpacs[pixel]'" in words)
    assert compressed == 5 - (options in (("+xs",), ("+xv",), ("+xr",)))


@pytest.mark.expensive
@needs_extra
@pytest.mark.timeout(180)
@pytest.mark.parametrize("harm", sampled(["crash", "explode", "hang"], every=3))
async def test_a_failing_decoder_affects_one_instance(
    tmp_path: Path, harm: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    planted = Path(__file__).parents[2] / "transcoding" / "harmful_decoder.py"
    monkeypatch.setattr(
        "meshpacs.transcoding.worker_pool.COMMAND",
        (sys.executable, str(planted), harm, "JPEGLSLossless"),
    )
    decode = DecoderPool.decode

    async def impatient(made: DecoderPool, data: bytes, source: str, target: str) -> bytearray:
        made._timeout_s = (
            0.2 if source == SYNTAX_KEYWORDS["JPEGLSLossless"] and harm == "hang" else 60.0
        )
        return await decode(made, data, source, target)

    monkeypatch.setattr(DecoderPool, "decode", impatient)
    (tmp_path / "received").mkdir()
    with structlog.testing.capture_logs() as logs:
        async with node_with_study(tmp_path) as (node, server):
            await run_failing_dcmtk("getscu", server, *WANTED, "-od", str(tmp_path / "received"))
            assert (await node.service.status.report()).archive.instances == len(KINDS)
    assert len(list((tmp_path / "received").iterdir())) == len(KINDS) - 1
    logged = [line for line in logs if line["log_level"] == "warning"]
    assert [line["event"] for line in logged] == ["dicom_instances_not_sent"]
    assert logged[0]["first"] == f"{UID_ROOT}.1.{KINDS.index('MR_small_jpeg_ls_lossless.dcm')}"
    words = {
        "crash": "ended its process (signal 11)",
        "explode": "memory",
        "hang": "not decoded within",
    }
    ((why, count),) = logged[0]["reasons"].items()
    assert words[harm] in why
    assert count == 1


@pytest.mark.expensive
@needs_extra
@pytest.mark.timeout(180)
async def test_pynetdicom_receives_big_endian_if_it_accepts_nothing_else(tmp_path: Path) -> None:
    import trio

    async with node_with_study(tmp_path) as (_, server):
        received = await trio.to_thread.run_sync(get_big_endian, server)
    assert len(received) == len(KINDS)
    for number, name in enumerate(KINDS):
        original, received_file = pydicom.dcmread(find(name)), received[f"{UID_ROOT}.1.{number}"]
        raw = original.file_meta.TransferSyntaxUID != JPEG
        assert (pixels(received_file, raw=True) == pixels(original, raw=raw)).all(), name


def get_big_endian(server: RunningServer) -> dict[str, pydicom.FileDataset]:
    """Receive the study with pynetdicom, which decodes the data sets."""
    from pydicom.dataset import Dataset
    from pynetdicom import AE, build_role, evt

    received: dict[str, pydicom.FileDataset] = {}

    def keep(event: Any) -> int:
        found = event.dataset
        found.file_meta = event.file_meta
        out = io.BytesIO()
        found.save_as(out, enforce_file_format=True)
        out.seek(0)
        received[str(found.SOPInstanceUID)] = pydicom.dcmread(out)
        return 0

    ae = AE(ae_title="PYNET")
    ae.add_requested_context(STUDY_ROOT_GET)
    classes = {str(pydicom.dcmread(find(name)).SOPClassUID) for name in KINDS}
    for sop_class in sorted(classes):
        ae.add_requested_context(sop_class, UID(EXPLICIT_BIG))
    association = ae.associate(
        server.host,
        server.port,
        ae_title="MESHPACS",
        ext_neg=[build_role(UID(sop_class), scp_role=True) for sop_class in sorted(classes)],
        evt_handlers=[(evt.EVT_C_STORE, keep)],
    )
    assert association.is_established
    wanted = Dataset()
    wanted.QueryRetrieveLevel, wanted.StudyInstanceUID = "STUDY", UID_ROOT
    statuses = [int(s.Status) for s, _ in association.send_c_get(wanted, STUDY_ROOT_GET)]
    association.release()
    assert statuses[-1] == 0
    return received
