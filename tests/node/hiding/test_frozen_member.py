"""A member whose process is suspended accepts connections, and never sends a byte."""

import pytest
import trio

from meshpacs.dataset.attributes import PATIENT_ID, STUDY_INSTANCE_UID, Level
from meshpacs.dicom.local_accounts import Account
from meshpacs.dicom.scp.c_find import FIND_WAIT_S
from meshpacs.node.patients.timeline import find_timeline
from tests.campaigns.lifecycle import hosts
from tests.campaigns.lifecycle.ways_in import REGISTRY
from tests.dicom.running_server import running_server
from tests.dicom.scp.test_c_find import find
from tests.node.hiding.test_hiding import settle
from tests.node.readers.practices import image, receive
from tests.node.whole_nodes import local_mesh
from tests.web.page.sample_patients import browser

pytestmark = pytest.mark.expensive

NO_WAIT_S = 0.25
"""Simulated time, in which each turn of the event loop counts, too."""


def freeze(node, monkeypatch):
    send = trio._socket._SocketType.send

    async def send_unless_frozen(socket, *arguments):
        if hosts._host.get() is node.host:
            await trio.sleep_forever()
        return await send(socket, *arguments)

    monkeypatch.setattr(trio._socket._SocketType, "send", send_unless_frozen)


async def waits_of_a_visit(node, person, number):
    """Do the work for a new patient; return the seconds of each step that has waited."""
    uid, patient_id = f"1.{number}", f"N{number}"
    patient = f"PatientName=Muster{'abcdef'[number]}^Anna", f"PatientBirthDate=197{number}0214"

    async def c_find():
        keys = [(STUDY_INSTANCE_UID, ()), (PATIENT_ID, (patient_id,))]
        async with (
            running_server(node.service, ae_registry=REGISTRY) as server,
            server.associate(calling="ARCHIVE") as requestor,
        ):
            rows, _, _ = await find(requestor, Level.STUDY, sorted(keys))
        assert len(rows) == 1

    async def search():
        address = (await person.post("/studies", {"text": patient_id})).headers["location"]
        assert uid in (await person.get(address.replace("?", "/found?"))).body.decode()

    async def view():
        for part in ("", "/contents", "/reports"):
            assert (await person.get(f"/images/{uid}{part}")).status == 200

    steps = {
        "store": lambda: receive(node, image(uid, patient, patient_id)),
        "C-FIND": c_find,
        "search": search,
        "view": view,
        "timeline": lambda: find_timeline(node.service.patients, uid),
        "sign": lambda: node.service.reports.sign(uid, "Benign.", signer="Eva"),
    }
    waits = {}
    for name, step in steps.items():
        began_s = trio.current_time()
        await step()
        if (took_s := trio.current_time() - began_s) > NO_WAIT_S:
            waits[name] = took_s
    return waits


@pytest.mark.parametrize("frozen_name", ["South", "East"], ids=["non-partner", "holder"])
async def test_a_member_that_stays_frozen_adds_no_further_wait(tmp_path, monkeypatch, frozen_name):
    monkeypatch.setattr("meshpacs.dicom.server.account_of", lambda _: Account.OTHER)
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north = await mesh.founder("North", issuer="NORTH")
        others = {
            name: await mesh.member(name, north, issuer=name.upper(), host=hosts.Host())
            for name in ("South", "East")
        }
        for node in others.values():
            await node.service.change_settings({"readers.browse": (), "copies.members": ()})
        await north.service.change_settings(
            {"readers.browse": (), "copies.members": ("East",), "copies.least": 2}
        )
        await settle(north, *others.values())
        person = await browser(north.service, tmp_path)
        assert not await waits_of_a_visit(north, person, 0)
        freeze(others[frozen_name], monkeypatch)
        # North waits for the first search's budget, and each forwarder for one acknowledgement.
        for number, most_s in ((1, FIND_WAIT_S), (2, 1)):
            waits = await waits_of_a_visit(north, person, number)
            assert sum(waits.values()) < most_s + NO_WAIT_S
        for number, pause_s in enumerate((5, 70, 200), 3):
            await trio.sleep(pause_s)
            assert not await waits_of_a_visit(north, person, number)
