"""Free memory is returned to the system, and DICOMweb leaves the machine only over TLS."""

import ctypes
import platform
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from meshpacs import daemon
from meshpacs.common.errors import LocalFault
from meshpacs.node.core.config import Config
from meshpacs.node.core.home import Home


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="of glibc alone")
def test_memory_freed_between_used_blocks_is_returned():
    libc = ctypes.CDLL(None)
    libc.malloc.restype = ctypes.c_void_p
    libc.malloc.argtypes = [ctypes.c_size_t]
    libc.free.argtypes = [ctypes.c_void_p]
    blocks = [libc.malloc(100_000) for _ in range(1_000)]
    for block in blocks:
        ctypes.memset(block, 1, 100_000)
    for number, block in enumerate(blocks):
        if number % 10:
            libc.free(block)
    held_kb = resident_kb()
    assert daemon.trim()
    given_kb = held_kb - resident_kb()
    for block in blocks[::10]:
        libc.free(block)
    assert given_kb > 50_000, "of 90 MB"


def resident_kb():
    lines = Path("/proc/self/status").read_text(encoding="ascii").splitlines()
    (line,) = [line for line in lines if line.startswith("RssAnon")]
    return int(line.split()[1])


ARENAS_OF_MANY_THREADS = """
import ctypes, sys, threading
from meshpacs import daemon

if sys.argv[1] == "shared":
    assert daemon.share_arenas()
libc = ctypes.CDLL(None)
together = threading.Barrier(12)

def allocate():
    together.wait()
    libc.malloc(ctypes.c_size_t(1_000))
    together.wait()

threads = [threading.Thread(target=allocate) for _ in range(12)]
for thread in threads:
    thread.start()
for thread in threads:
    thread.join()
libc.malloc_stats()
"""


@pytest.mark.expensive
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="of glibc alone")
@pytest.mark.parametrize("arenas_of", ["shared", "own"])
def test_threads_of_a_node_share_few_arenas(arenas_of):
    command = [sys.executable, "-c", ARENAS_OF_MANY_THREADS, arenas_of]
    done = subprocess.run(command, capture_output=True, text=True, check=True, timeout=60)
    arenas = sum(line.startswith("Arena ") for line in done.stderr.splitlines())
    assert (arenas <= daemon.ARENAS) == (arenas_of == "shared"), arenas


def test_nothing_happens_without_glibc(monkeypatch):
    monkeypatch.setattr(ctypes, "CDLL", lambda _: object())
    assert not daemon.trim()
    assert not daemon.share_arenas()
    monkeypatch.setattr(sys, "platform", "darwin")
    assert not daemon.trim()
    assert not daemon.share_arenas()


async def test_systemd_waits_for_a_start_that_takes_long(autojump_clock, monkeypatch):
    sent = []
    monkeypatch.setattr(daemon, "notify_systemd", sent.append)
    async with daemon._reported_start() as starting:
        await trio.sleep(daemon.START_REPORT_S * 2.5)
        starting.cancel()
        await trio.sleep(daemon.START_REPORT_S * 2.5)
    assert sent == ["EXTEND_TIMEOUT_USEC=600000000"] * 2


async def test_other_hosts_can_use_dicomweb_only_over_tls(tmp_path):
    config = SimpleNamespace(config=Config("Nord", web_listen="0.0.0.0:0"))
    node = SimpleNamespace(context=SimpleNamespace(home=Home(tmp_path), config=config))
    with pytest.raises(LocalFault, match="needs TLS") as refused:
        await daemon._serve_web(node, None, lambda: None, trio.Event())
    assert "meshpacs dicom tls init" in refused.value.mend


def test_a_terminal_gets_the_addresses_in_words():
    words = daemon._ready_in_words(Config("Nord"), "127.0.0.1:8117", ("127.0.0.1:11112",), ())
    assert words.startswith("ready ")
    assert "web page  http://127.0.0.1:8117\n" in words
    assert words.endswith("MESHPACS at 127.0.0.1:11112")


async def test_dicomweb_can_be_switched_off(tmp_path):
    config = SimpleNamespace(config=Config("Nord", web_listen=""))
    node = SimpleNamespace(context=SimpleNamespace(home=Home(tmp_path), config=config))
    async with trio.open_nursery() as nursery:
        assert await nursery.start(daemon._serve_web, node, None, lambda: None, trio.Event()) == ""
