"""Only approved hosts send messages, with or without TLS, also from other HL7 programs."""

import socket
import ssl
import subprocess
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import pytest
import trio

from meshpacs.common.addresses import parse_address
from meshpacs.dicom.tls_key_store import create_credentials, read_credentials
from meshpacs.features.practice_software.hl7.server import LARGE_BYTES
from meshpacs.node.core.home import Home
from meshpacs.web.users import UserRole
from testbed.nodes import single_node
from tests.features.practice_software.hl7.messages import ANNA, exchange, order
from tests.node.whole_nodes import local_mesh
from tests.web.page.sample_patients import browser

INTEROP = Path(__file__).parents[3] / "interop"
ANY_PORT = ("127.0.0.1:0",)


@asynccontextmanager
async def serving(folder, **settings):
    async with local_mesh(folder) as mesh, trio.open_nursery() as nursery:
        local, stop = await mesh.founder(**settings), trio.Event()
        serve = local.service.practice_software.serve_hl7
        yield local, await nursery.start(serve, lambda: read_credentials(local.home), bool, stop)
        stop.set()


async def send(addresses, tls=None, first=b""):
    def work():
        sock = socket.create_connection(parse_address(addresses[0]), 30)
        with tls.wrap_socket(sock, server_hostname="localhost") if tls else sock as ready:
            ready.sendall(first)
            return exchange(ready, order())

    return await trio.to_thread.run_sync(work)


async def test_nothing_listens_by_default(tmp_path):
    async with serving(tmp_path) as (_, bound):
        assert bound == {}


async def test_a_host_is_refused_until_an_administrator_approves_it(tmp_path):
    async with serving(tmp_path, hl7_listen=ANY_PORT) as (local, bound):
        assert await send(bound["hl7"]) == ""
        assert not local.home.practice.exists()
        person = await browser(local.service, tmp_path, UserRole.ADMINISTRATOR)
        assert b'value="127.0.0.1">Approve' in (await person.get("/settings/practice")).body
        await person.post("/settings/practice/approve", {"host": "127.0.0.1"})
        assert "MSA|AA" in await send(bound["hl7"])
        assert await send(bound["hl7"], first=b"POST / HTTP/1.1\r\n\r\n") == ""
        assert b"no MLLP frames" in (await person.get("/settings/practice/senders")).body


async def test_large_messages_take_turns_also_after_one_that_broke_off(tmp_path):
    large = order("NW", "P1", "OBX|1|ED|||" + "A" * 2 * LARGE_BYTES)

    def work(address):
        connect = partial(socket.create_connection, parse_address(address), 30)
        with connect() as broken:
            broken.sendall(b"\x0b" + large.encode())
        with connect() as first, connect() as second:
            return ["MSA|AA" in exchange(each, large) for each in (first, second, first)]

    async with serving(tmp_path, hl7_listen=ANY_PORT, hl7_hosts=("127.0.0.1",)) as (_, bound):
        assert await trio.to_thread.run_sync(work, bound["hl7"][0]) == [True] * 3


async def test_the_port_for_tls_takes_only_tls(tmp_path):
    settings = {"hl7_tls_listen": ANY_PORT, "hl7_hosts": ("127.0.0.0/8",)}
    async with serving(tmp_path, **settings) as (local, bound):
        create_credentials(local.home, local.config, ["localhost"])
        tls = ssl.create_default_context(cafile=local.home.page_authority)
        assert "MSA|AA" in await send(bound["hl7_tls"], tls)
        assert await send(bound["hl7_tls"]) == ""


@pytest.mark.slow
@pytest.mark.live
def test_orders_of_two_other_programs_are_acknowledged_and_scheduled(tmp_path):
    if not (INTEROP / "node_modules/simple-hl7").is_dir():
        pytest.skip("needs scripts/setup --peers")
    with single_node(tmp_path) as node:
        node.run("config", "set", "hl7.listen=127.0.0.1:0")
        node.run("config", "set", "hl7.hosts=127.0.0.1")
        node.up()
        _, port = parse_address(Home(node.home).running()["hl7"][0])
        for program, charset, codec, modality in (
            ("simple-hl7", "UNICODE UTF-8", "utf-8", "CT"),
            ("simple-hl7", "", "utf-8", ""),
            ("medplum", "UNICODE UTF-8", "utf-8", ""),
            ("medplum", "8859/1", "iso-8859-1", "CT"),
        ):
            pid = ANNA.replace("Muster", "Müller")
            text = order("NW", program + charset, pid=pid, obr={24: modality}, charset=charset)
            command = ["node", INTEROP / "hl7_sender.js", program, str(port), codec, text]
            said = subprocess.check_output(command, text=True, timeout=60)
            assert said.strip() == ("AA" if modality else "AE")
        assert len(node.run("practice", "list", codes=[1])["refused"]) == 2
        node.run("config", "set", "hl7.modality=US")
        assert node.run("practice", "retry", "--all")["applied"] == 2
        rows = node.run("schedule", "list", "--date", "2999-01-31")["examinations"]
        assert [each["patient_name"] for each in rows] == ["Müller^Anna"] * 4
