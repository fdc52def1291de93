"""Clinics and a laboratory as whole nodes, with generated studies."""

import io
from contextlib import asynccontextmanager
from dataclasses import dataclass

from pydicom.dataset import Dataset, FileMetaDataset
from pydicom.uid import CTImageStorage, ExplicitVRLittleEndian

from meshpacs.common.members import Role
from tests.node.whole_nodes import LocalMesh, LocalNode, local_mesh
from tests.waiting import until

QUERY = "pneumothorax Modality:CT"
TERMS = {"purpose": "Detect it", "permit": "EC 1", "until": "2099-12-31"}


def ct(study, patient, *, image=1, series=1, **attributes):
    """An image of the study `1.2.826.0.1.STUDY`, of the patient `Hidden{patient}`."""
    data, uid = Dataset(), f"1.2.826.0.1.{study}"
    data.file_meta = FileMetaDataset()
    data.file_meta.TransferSyntaxUID = ExplicitVRLittleEndian
    values = {
        "SOPClassUID": CTImageStorage, "StudyInstanceUID": uid,
        "SeriesInstanceUID": f"{uid}.{series}", "SOPInstanceUID": f"{uid}.{series}.{image}",
        "PatientName": f"Hidden{patient}^Erika", "PatientID": f"ID77{patient}",
        "PatientBirthDate": "19610203", "PatientSex": "F", "StudyDate": "20200304",
        "Modality": "CT", "StudyDescription": "Chest pneumothorax", "SliceThickness": 1,
        "ImageType": ["ORIGINAL", "PRIMARY", "AXIAL"], "InstanceNumber": image,
        "SeriesNumber": series, "Rows": 8, "Columns": 8, "SamplesPerPixel": 1,
        "PhotometricInterpretation": "MONOCHROME2", "BitsAllocated": 16, "BitsStored": 16,
        "HighBit": 15, "PixelRepresentation": 0, "PixelData": bytes([image % 256, 0]) * 64,
    }  # fmt: skip
    for keyword, value in (values | attributes).items():
        setattr(data, keyword, value)
    out = io.BytesIO()
    data.save_as(out, enforce_file_format=True)
    return out.getvalue()


async def store(node, *files):
    folder = node.home.folder.with_name("incoming") / str(hash(files))
    await node.take_in(folder, {str(number): file for number, file in enumerate(files)})


@dataclass
class Research:
    mesh: LocalMesh
    north: LocalNode
    south: LocalNode
    lab: LocalNode

    @staticmethod
    def at(node, name="lungs"):
        return node.service.collections.get(name)

    async def ask(self, name="lungs", clinics=("North", "South"), query=QUERY):
        return await self.lab.service.collections.create(name, clinics, query=query, **TERMS)

    async def prepare(self, clinic, name="lungs"):
        collection = self.at(clinic, name)
        await clinic.service.collections.act(collection, "prepare")
        await until(lambda: collection.state.work != "preparing")
        assert not collection.failure

    async def release(self, clinic, name="lungs"):
        """Review and release the new matches, and wait until the laboratory has them."""
        if (collection := self.at(clinic, name)).state.work != "reviewing":
            await self.prepare(clinic, name)
        await clinic.service.collections.act(collection, "release")
        await until(lambda: collection.state.work != "releasing")
        assert not collection.failure
        if self.lab.running:
            await self.settled(clinic, name)

    async def settled(self, clinic, name="lungs"):
        """Wait until the laboratory has carried out the clinic's newest release."""
        node, own, read = clinic.context.node, self.at(clinic, name), self.at(self.lab, name)
        await until(
            lambda: (
                own.state.receipts.get(self.lab.context.node.hex())
                == own.releases[node].release.number
                and all(read.complete.get(u) == s.root for u, (_, s) in read.offered.items())
            )
        )


@asynccontextmanager
async def research(folder, *, released=False):
    """North has the studies 1 and 2 of patients A and B, South study 3 of patient C."""
    async with local_mesh(folder) as mesh:
        north = await mesh.founder("North", issuer="NORTH", research_count_for=("Lab",))
        south = await mesh.member("South", north, issuer="SOUTH")
        lab = mesh.new_node("Lab")
        await lab.join(north.service.membership.invite(Role.RESEARCHER, local=True).text)
        await lab.start()
        for node in (south, lab):
            members = node.context.roster.members
            await until(lambda m=members: sum(bool(e.addresses) for e in m().values()) == 3)
        await store(north, ct(1, "A"), ct(1, "A", image=2), ct(2, "B"))
        await store(south, ct(3, "C"))
        found = Research(mesh, north, south, lab)
        if released:
            await found.ask()
            await found.release(north)
            await found.release(south)
        yield found
