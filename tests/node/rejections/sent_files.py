"""Sends files to a whole node, as a modality does."""

from pydicom.filebase import DicomBytesIO
from pydicom.filewriter import write_dataset

from meshpacs.dataset.uids import EXPLICIT_LITTLE, IMPLICIT_LITTLE

STUDY, CT = "1.2.7", "1.2.840.10008.5.1.4.1.1.2"


def encoded(data, syntax=EXPLICIT_LITTLE):
    file = DicomBytesIO()
    file.is_little_endian, file.is_implicit_VR = True, syntax == IMPLICIT_LITTLE
    write_dataset(file, data)
    return file.getvalue()


async def send(node, data, title="CT1", *, look=True):
    uids = data.SOPClassUID, data.SOPInstanceUID
    async with node.service.receive_instance(*uids, EXPLICIT_LITTLE, title) as receiver:
        await receiver.write(memoryview(encoded(data)))
        await receiver.commit()
    if look:
        await node.service.gate.wait_hidden(STUDY)
