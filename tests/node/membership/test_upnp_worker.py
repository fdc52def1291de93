"""A real worker process asks for the port by UPnP, with a fake miniupnpc that sends nothing."""

import os
import signal

import pytest
import trio

from meshpacs.node.membership import port_mapping
from meshpacs.node.membership.port_mapping import PortMapping

pytestmark = [pytest.mark.live, pytest.mark.no_fork, pytest.mark.expensive]

LIBRARY = """
import os
from pathlib import Path

def record(word):
    with Path(__file__).with_name("calls").open("a") as calls:
        print(word, file=calls)

def refuse(message):
    raise Exception(message)

class Router:
    lanaddr = "10.0.0.2"
    def discover(self): record(os.getpid())
    def selectigd(self): pass
    def externalipaddress(self): return "203.0.113.9"
    def addportmapping(self, *values): record(values[-1])
    def getspecificportmapping(self, *_): return "10.0.0.2", 7117, "meshpacs", True, 0
    def deleteportmapping(self, *_): record("removed")

class UPnP(Router):
    {method}
"""


@pytest.fixture
def install(tmp_path, monkeypatch):
    """Install the fake with one changed method. Returns the file that lists its calls."""
    monkeypatch.setattr(port_mapping, "ROUTES", tmp_path / "absent")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.syspath_prepend(tmp_path)

    def write(method="pass"):
        (tmp_path / "miniupnpc.py").write_text(LIBRARY.format(method=method))
        return tmp_path / "calls"

    return write


@pytest.fixture
async def client():
    upnp = port_mapping._UpnpClient()
    yield upnp
    await upnp.end_process()


@pytest.mark.parametrize(
    ("method", "answer"),
    [
        ("def selectigd(_): refuse('Success')", "No router answers"),
        ("def externalipaddress(_): return ''", "no public address"),
        ("def externalipaddress(_): return '0.0.0.0'", "no public address"),
        ("def addportmapping(*_): refuse('Conflict')", "refused to forward a port: Conflict."),
        (
            "lanaddr = '10.0.0.3'; addportmapping = lambda *_: refuse('ConflictInMappingEntry')",
            "port 7117 is mapped to another address, 10.0.0.2.",
        ),
        (
            "addportmapping = getspecificportmapping = lambda *_: refuse('ConflictInMappingEntry')",
            r"port 7117 is mapped to another address\.",
        ),
        ("def selectigd(_): os.abort()", "by UPnP has failed"),
    ],
)
async def test_a_failure_gives_its_reason(method, answer, install, client):
    install(method)
    with pytest.raises(port_mapping.Unavailable, match=answer):
        await client.map(7117)


@pytest.mark.parametrize(
    ("method", "accepted", "lease_s"),
    [
        ("def addportmapping(*values): refuse('725') if values[-1] else record(0)", "0", 3600),
        ("def getspecificportmapping(*_): return '10.0.0.2', 7117, '', True, 90", "3600", 90),
    ],
)
async def test_a_router_may_shorten_the_lease_or_take_only_permanent_ones(
    method, accepted, lease_s, install, client
):
    calls = install(method)
    mapping = await client.map(7117)
    assert (mapping.address, mapping.lease_s) == ("203.0.113.9:7117", lease_s)
    assert calls.read_text().split()[1:] == [accepted]


async def test_the_port_is_mapped_after_a_crash_and_removed_at_the_stop(install, monkeypatch):
    monkeypatch.setattr(port_mapping, "RETRY_S", 0)
    monkeypatch.setattr(port_mapping, "REMOVE_S", 30)
    calls = install("if not Path(__file__).with_name('calls').exists(): selectigd = os.abort")
    publish, published = trio.open_memory_channel(1)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(PortMapping(publish.send).run, 7117, ())
        assert await published.receive() == "203.0.113.9:7117"
        crashed, worker, _lease = map(int, calls.read_text().split())
        os.kill(worker, signal.SIGTERM)  # as systemd does
        nursery.cancel_scope.cancel()

    assert crashed != worker
    assert calls.read_text().endswith("removed\n")
    with pytest.raises(ProcessLookupError):
        os.kill(worker, 0)


async def test_the_silence_of_nat_pmp_does_not_hide_that_upnp_is_missing(monkeypatch, client):
    async def silent(*_):
        raise port_mapping._NoAnswer("The router does not answer.")

    monkeypatch.setattr(port_mapping, "_gateway", lambda: "10.0.0.1")
    monkeypatch.setattr(port_mapping, "_map_by_nat_pmp", silent)
    monkeypatch.setattr(port_mapping, "find_spec", lambda _: None)
    with pytest.raises(port_mapping.Unavailable, match=r"^UPnP is not installed"):
        await port_mapping._map(7117, 7117, client)
