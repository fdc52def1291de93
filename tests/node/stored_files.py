"""Changes sample files, and stores them at a whole node."""

import io

import pydicom

from meshpacs.dataset.part10 import file_meta_of
from meshpacs.node.incoming.views import InstanceNotStored


def changed(file, syntax="", **values):
    data, out = pydicom.dcmread(io.BytesIO(file)), io.BytesIO()
    data.update(values)
    data.file_meta.TransferSyntaxUID = syntax or data.file_meta.TransferSyntaxUID
    data.save_as(out)
    return out.getvalue()


async def store(node, title, *files):
    for file in files:
        meta = file_meta_of(file)
        announced = meta.media_class, meta.media_uid, meta.transfer_syntax, title
        async with node.service.receive_instance(*announced) as receiver:
            await receiver.write(memoryview(file)[meta.offset :])
            await receiver.commit()


async def store_batch(opened, *files):
    """Store files in the context of a `FileBatch`, and raise the first refusal."""
    results = []
    async with opened as batch:
        for file in files:
            await batch.write(file)
            await batch.end_file(results.append)
    for result in results:
        if isinstance(result, InstanceNotStored):
            raise result
    return results
