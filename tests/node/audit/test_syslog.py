"""The access record also goes to a syslog server, and waits while that is away."""

import ssl
from contextlib import asynccontextmanager, suppress
from functools import partial
from xml.etree import ElementTree as ET

import msgspec
import pytest
import trio

from meshpacs.common.acting_user import ActingUser
from meshpacs.common.ids import SECOND
from meshpacs.common.patient_id import PatientId
from meshpacs.node.audit import syslog
from meshpacs.node.audit.messages import Entry, Event, access_view, audit_message
from meshpacs.node.audit.syslog import SyslogSender, syslog_problems
from meshpacs.node.core.config import Config
from tests.dicom.tls_files import make_tls_files
from tests.waiting import until

START_US = 1_700_000_000 * SECOND


@pytest.fixture(scope="module")
def tls(tmp_path_factory):
    return make_tls_files(tmp_path_factory.mktemp("tls"))


@pytest.fixture
def home(tls, monkeypatch):
    monkeypatch.setattr(syslog, "WAIT_S", 0.01)
    monkeypatch.setattr(syslog, "RESET_S", 0.2)
    tls.home.audit_log.mkdir(exist_ok=True)
    for file in tls.home.audit_log.iterdir():
        file.unlink()
    return tls.home


def write(home, month, *details):
    entries = (
        Entry(Event.CHANGED, START_US, ActingUser("Eva\x01"), "", "", None, detail, failed=False)
        for detail in details
    )
    with (home.audit_log / f"{month}.jsonl").open("ab") as file:
        for entry in entries:
            file.write(msgspec.json.encode(audit_message(entry, "Nord", None)) + b"\n")


@asynccontextmanager
async def server(tls, port=0, read=None, verify_mode=ssl.CERT_NONE):
    """A syslog server; yields its port, and the details of what it has received."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(tls.ct1.chain, tls.ct1.key)
    context.verify_mode = verify_mode
    received = []

    async def read_messages(stream):
        data = b"".join([piece async for piece in stream])
        await stream.aclose()
        while data:
            length, _, rest = data.partition(b" ")
            message, data = rest[: int(length)], rest[int(length) :]
            header, mark, xml = message.partition(b"\xef\xbb\xbf")
            assert mark
            assert header.startswith(b"<85>1 2023-11-14T22:13:20+00:00 ")
            received.append(ET.fromstring(xml).findtext(".//EventOutcomeDescription"))

    async with trio.open_nursery() as nursery:
        serve = partial(
            trio.serve_ssl_over_tcp, read or read_messages, port, context, host="127.0.0.1"
        )
        (listener,) = await nursery.start(serve)
        yield listener.transport_listener.socket.getsockname()[1], received
        nursery.cancel_scope.cancel()


async def test_each_entry_arrives_once_also_if_the_server_was_away(tls, home):
    write(home, "2023-10", "a")
    write(home, "2023-11", "b")
    async with server(tls) as (port, received), trio.open_nursery() as nursery:
        config = Config(
            "Nord", access_syslog=f"127.0.0.1:{port}", access_syslog_ca=str(tls.authority)
        )
        nursery.start_soon(SyslogSender(home, lambda: config).worker.run)
        await until(lambda: len(received) >= 2)
        with trio.fail_after(30):  # until it has noted that they were sent
            while syslog._next_lines(home)[0]:
                await trio.sleep(0.01)
        nursery.cancel_scope.cancel()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(SyslogSender(home, lambda: config).worker.run)
        write(home, "2023-11", "c")
        now_us = START_US + syslog.AWAY_US
        assert not [*syslog_problems(home, config, now_us)]
        (trouble,) = syslog_problems(home, config, now_us + 1)
        assert "since 2023-11-1" in trouble.what
        async with server(tls, port) as (_, later):
            await until(lambda: len(later) >= 1)
        nursery.cancel_scope.cancel()
    assert (received, later) == (["a", "b"], ["c"])


async def test_a_damaged_entry_does_not_keep_the_others(tls, home):
    (home.audit_log / "2023-11.jsonl").write_bytes(b'\0\0{"EventID"\n{}\n')
    write(home, "2023-11", "a")
    async with server(tls) as (port, received), trio.open_nursery() as nursery:
        config = Config(
            "Nord", access_syslog=f"127.0.0.1:{port}", access_syslog_ca=str(tls.authority)
        )
        assert [*syslog_problems(home, config, START_US + 2 * syslog.AWAY_US)]
        nursery.start_soon(SyslogSender(home, lambda: config).worker.run)
        await until(lambda: len(received) >= 1)
        nursery.cancel_scope.cancel()
    assert received == ["a"]


@pytest.mark.expensive
async def test_a_server_that_closes_without_reading_gets_the_entries_again(tls, home):
    write(home, "2023-11", *map(str, range(1000)))

    async def close(stream):
        await stream.receive_some(1)
        await trio.aclose_forcefully(stream)

    async with server(tls, read=close) as (port, _):
        config = Config(
            "Nord", access_syslog=f"127.0.0.1:{port}", access_syslog_ca=str(tls.authority)
        )
        with pytest.raises(trio.BrokenResourceError):
            await SyslogSender(home, lambda: config)._send_batch(config)
    assert len(syslog._next_lines(home)[0]) == 1000


@pytest.mark.parametrize("verify_mode", [ssl.CERT_REQUIRED, ssl.CERT_NONE])
async def test_entries_wait_if_the_server_refuses_after_the_handshake(tls, home, verify_mode):
    write(home, "2023-11", "a")

    async def refuse(stream):
        """Send a fatal alert or close TLS, but no reset, which a long line delays."""
        with suppress(trio.BrokenResourceError):
            await stream.do_handshake()
            await stream.unwrap()
        await stream.transport_stream.send_all(stream._outgoing.read())
        await trio.sleep_forever()

    async with server(tls, read=refuse, verify_mode=verify_mode) as (port, _):
        config = Config(
            "Nord", access_syslog=f"127.0.0.1:{port}", access_syslog_ca=str(tls.authority)
        )
        with pytest.raises(trio.BrokenResourceError):
            await SyslogSender(home, lambda: config)._send_batch(config)
    assert len(syslog._next_lines(home)[0]) == 1


async def test_a_server_that_only_closes_the_connection_has_read_everything(tls, home):
    write(home, "2023-11", "a")

    async def read(stream):
        async for _ in stream:
            pass
        await trio.aclose_forcefully(stream)

    async with server(tls, read=read) as (port, _):
        config = Config(
            "Nord", access_syslog=f"127.0.0.1:{port}", access_syslog_ca=str(tls.authority)
        )
        assert await SyslogSender(home, lambda: config)._send_batch(config)
    assert syslog._next_lines(home)[0] == []


def test_a_message_has_who_has_opened_which_study():
    entry = Entry(
        Event.OPENED, START_US, ActingUser("Eva\x01", "192.0.2.7"), "", "1.2", None, "", failed=True
    )
    message = audit_message(entry, "Nord", PatientId("7", "NORD"))
    root = ET.fromstring(syslog.xml_message(message))
    assert root.find("EventIdentification/EventID").get("csd-code") == "110103"
    assert root.find("EventIdentification").get("EventOutcomeIndicator") == "8"
    user = root.find("ActiveParticipant")
    assert (user.get("UserID"), user.get("NetworkAccessPointID")) == ("Eva ", "192.0.2.7")
    objects = root.findall("ParticipantObjectIdentification")
    assert [each.get("ParticipantObjectID") for each in objects] == ["1.2", "7^^^NORD"]
    assert access_view(message).issuer == "NORD"
