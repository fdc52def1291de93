"""A node with practice software beside it: a GDT folder, and an HL7 receiver."""

import os
from contextlib import asynccontextmanager, suppress
from functools import partial

import trio

from meshpacs import daemon
from meshpacs.dicom.scp.worklist_entries import Entry, entry_of, read_entries
from meshpacs.features.practice_software.hl7.codec import parse
from meshpacs.features.practice_software.hl7.mllp import FrameReader, framed
from meshpacs.features.practice_software.orders import Mention, Order, place_order
from meshpacs.node.corrections.patient_corrections import typed_values
from meshpacs.node.worklist.placed_orders import OrderNumbers
from meshpacs.node.worklist.practice_file import Source
from tests.node.rejections.sent_files import CT, send
from tests.node.rejections.test_rejections import item
from tests.node.whole_nodes import local_mesh

EVA = {"PatientID": "7", "PatientName": "Müller^Eva", "PatientBirthDate": "19700131"}


def gdt_file(kind="6302", charset="cp437", **changes):
    """A record with right lengths. A change is named like `f3101`; None removes the field."""
    fields = {
        "f8315": "SONO_1", "f8316": "PRAXIS", "f9218": "02.10", "f3000": "7", "f3101": "Müller",
        "f3102": "Eva", "f3103": "31011970", "f3110": "2", "f8402": "SONO01",
    } | changes  # fmt: skip
    lines = [f"{name[1:]}{text}".encode(charset) for name, text in fields.items() if text]
    body = b"".join(b"%03d%s\r\n" % (len(line) + 5, line) for line in lines)
    return b"0138000%s\r\n0148100%05d\r\n%s" % (kind.encode(), 27 + len(body), body)


def gdt_fields(data, charset="cp437"):
    """The contents of each field of a file, whose lengths must be right."""
    fields = {}
    for line in data.removesuffix(b"\r\n").split(b"\r\n"):
        assert int(line[:3]) == len(line) + 2
        fields.setdefault(int(line[3:7]), []).append(line[7:].decode(charset))
    assert fields[8100] == [f"{len(data):05}"]
    return fields


def image(study, number=1, **values):
    usual = EVA | {"SpecificCharacterSet": "ISO_IR 192", "Modality": "CT", "SOPClassUID": CT}
    uids = {"SeriesInstanceUID": f"{study}.1", "SOPInstanceUID": f"{study}.1.{number}"}
    return item(**usual | uids | {"StudyInstanceUID": study} | values)


class Practice:
    def __init__(self, node, folder):
        self.node, self.folder, self.messages = node, folder, []
        self.answer = lambda _: "AA"
        """Returns MSA-1 for a message; None closes the connection."""

    @property
    def results(self):
        return self.node.service.results

    async def receive(self, stream):
        frames = FrameReader()
        with suppress(trio.BrokenResourceError):
            while not (found := frames.feed(chunk := await stream.receive_some())):
                if not chunk:
                    return
            if code := self.answer(message := parse(found[0].data)):
                self.messages += [message] * (code == "AA")
                msa = f"MSA|{code}|{message.first('MSH').text(10)}|<b>Who is Eva?"
                await stream.send_all(framed(f"MSH|^~\\&|||||||ACK|1|P|2.3\r{msa}\r".encode()))

    async def listen(self, tls=None):
        async def receive(stream):
            await self.receive(trio.SSLStream(stream, tls, server_side=True) if tls else stream)

        serve = partial(trio.serve_tcp, receive, 0, host="127.0.0.1")
        (listener,) = await self.node.nursery.start(serve)
        await self.set({"hl7.send_to": f"127.0.0.1:{listener.socket.getsockname()[1]}"})

    async def set(self, settings):
        await self.node.service.change_settings(settings, lambda _: None)

    async def start(self):
        service, self.gdt = self.node.service, self.node.service.practice_software.gdt
        page = daemon._page_address(service, "127.0.0.1:8117")
        await self.node.nursery.start(service.practice_software.run, page)
        gdt = {"gdt.folder": str(self.folder), "gdt.devices": ("SONO",)}
        await self.set(gdt | {"results.quiet_minutes": 0})

    async def settle(self):
        """Let the node work; return the states of the unsent results."""
        for worker in (
            self.node.service.practice_software.result_watcher.worker,
            *self.results.workers.values(),
        ):
            await worker.catch_up()
        return [each.state for each in await self.results.unsent()]

    async def order(self, study, placer="", **details):
        entry = Entry("Müller^Eva", "7", "19700131", modality="CT", description="Thorax")
        mention = Mention(
            Source("hl7", "RIS"), OrderNumbers(placer or f"P{study}", study_uid=study), None
        )
        order = Order(mention, entry, details=details)
        return await place_order(self.node.service, order)

    async def store(self, study, number=1, **values):
        await send(self.node, image(study, number, **values))

    async def examine(self, study, **values):
        await self.order(study)
        await self.store(study, **values)
        return await self.settle()

    async def write(self, data, name="SONOEDV1.GDT", written_s=None):
        """Write a GDT file, and return the worklist's entries."""
        (self.folder / name).write_bytes(data)
        if written_s is not None:
            os.utime(self.folder / name, (written_s, written_s))
        await self.gdt.worker.catch_up()
        return [*map(entry_of, read_entries(self.node.home))]


def sent(practice, segment, *place):
    return [each.first(segment).text(*place) for each in practice.messages]


async def correct(practice, study, name="Meier, Anna", number="8", born=None):
    values = typed_values(name, number, born, None)
    return await practice.node.service.patient_corrections.correct(
        study, "", values, confirmed=True
    )


async def send_first(practice):
    """Staff send the first result that waits. Returns the states of the unsent ones."""
    await practice.results.decide((await practice.results.unsent())[0].id, send=True)
    return await practice.settle()


@asynccontextmanager
async def practice_at(folder):
    (folder / "gdt").mkdir()
    async with local_mesh(folder) as mesh:
        practice = Practice(await mesh.founder(issuer="NORD"), folder / "gdt")
        await practice.start()
        yield practice
