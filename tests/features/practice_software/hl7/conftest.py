import pytest

from meshpacs.dicom.scp.worklist_entries import entry_of, read_entries
from meshpacs.features.practice_software.hl7.codec import parse
from meshpacs.features.practice_software.hl7.mllp import FrameReader, framed
from meshpacs.features.practice_software.hl7.receiver import Receiver
from tests.dicom.scp.dates import today
from tests.node.whole_nodes import local_mesh
from tests.web.page.sample_patients import ANNA, file


class Clinic:
    """A node that gets messages without a connection."""

    def __init__(self, mesh, local):
        self.mesh, self.local, self.node = mesh, local, local.service
        self.store, self.receiver = self.node.practice_store, Receiver(self.node, self.node.reports)

    async def ack(self, sent):
        (frame,) = FrameReader().feed(framed(sent if isinstance(sent, bytes) else sent.encode()))
        answer = await self.receiver.answer(frame, "127.0.0.1")
        return answer and parse(answer)

    async def send(self, sent):
        """`AA`, or the code and the field of a refusal."""
        msa = (await self.ack(sent)).first("MSA")
        return f"{msa.text(1)} {msa.text(3).partition(':')[0]}".strip()

    async def accept(self, *messages):
        for each in messages:
            msa = (await self.ack(each)).first("MSA")
            assert msa.text(1) == "AA", msa.text(3)

    def entries(self):
        return sorted(map(entry_of, read_entries(self.local.home)), key=lambda e: e.description)

    async def add_study(self, uid="1.1", number="4711", person=ANNA, accession="A1", at=None):
        data = file(uid, number, person | {"PatientSex": "F"}, today(), accession)
        await (at or self.local).take_in(self.mesh.folder / uid, {"1": data})


@pytest.fixture
async def clinic(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        yield Clinic(mesh, await mesh.founder(issuer="NORD"))
