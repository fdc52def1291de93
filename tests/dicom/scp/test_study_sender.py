"""Staff send studies to AEs, also through another clinic."""

from contextlib import contextmanager

import pytest
from pynetdicom import AE, evt
from pynetdicom.sop_class import CTImageStorage

from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.dicom.ae_registry import add_ae
from meshpacs.dicom.scp.study_sender import Destination, read_destinations, send_studies
from meshpacs.query.delivery import DeliveryResult
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.whole_nodes import local_mesh


@contextmanager
def _workstation(received):
    def store(event):
        received.append(event.request.AffectedSOPInstanceUID)
        return 0x0000

    ae = AE("WORKSTATION")
    ae.add_supported_context(CTImageStorage)
    server = ae.start_server(("127.0.0.1", 0), block=False, evt_handlers=[(evt.EVT_C_STORE, store)])
    try:
        yield server.socket.getsockname()[1]
    finally:
        server.shutdown()


async def test_a_study_of_another_clinic_is_sent_to_an_ae(tmp_path):
    received, reported = [], []

    async def report(tally):
        reported.append(tally.total)

    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        west = await mesh.member("West", through=nord)
        await west.take_in(tmp_path / "a", {str(n): instance(n) for n in (1, 2, 3)})
        with _workstation(received) as port:
            file = nord.context.home.ae_registry_file
            add_ae(file, "WORKSTATION", f"127.0.0.1:{port}")
            add_ae(file, "MODALITY", "127.0.0.1")
            assert read_destinations(nord.service) == (Destination("WORKSTATION"),)
            tally = await send_studies(nord.service, "WORKSTATION", (STUDY,), report)
        assert (tally.total, tally.completed, len(received)) == (3, 3, 3)
        assert reported

        with pytest.raises(Unavailable, match="WORKSTATION"):  # it is off
            await send_studies(nord.service, "WORKSTATION", (STUDY,), report)
        with pytest.raises(LocalFault, match="0 AEs"):
            await send_studies(nord.service, "MODALITY", (STUDY,), report)


async def test_a_transfer_that_ends_early_says_how_much_was_sent(tmp_path, monkeypatch):
    async def end_early(_node, _ae, _order, tally, *_args, **_options):
        tally.total, tally.completed = 3, 2
        return DeliveryResult.refused("The disk is full.")

    async def report(_tally):
        pass

    monkeypatch.setattr("meshpacs.dicom.scp.study_sender.deliver_to_ae", end_early)
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        add_ae(nord.context.home.ae_registry_file, "WORKSTATION", "127.0.0.1:104")
        with pytest.raises(Unavailable, match="only 2 of 3 images: The disk is full"):
            await send_studies(nord.service, "WORKSTATION", (STUDY,), report)
