"""Free memory is returned to the system."""

import ctypes
import platform
import subprocess
import sys
from pathlib import Path

import pytest

from meshpacs.common import c_library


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
    assert c_library.trim()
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
from meshpacs.common import c_library

if sys.argv[1] == "shared":
    assert c_library.tune_allocator()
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
def test_threads_of_a_node_share_an_arena(arenas_of):
    command = [sys.executable, "-c", ARENAS_OF_MANY_THREADS, arenas_of]
    done = subprocess.run(command, capture_output=True, text=True, check=True, timeout=60)
    arenas = sum(line.startswith("Arena ") for line in done.stderr.splitlines())
    assert (arenas <= c_library.ARENAS) == (arenas_of == "shared"), arenas


KIB_KEPT_AFTER_A_THREAD = """
import re, threading
from meshpacs.common import c_library

def anonymous_kib():
    return int(re.search(r"RssAnon:\\s*(\\d+)", open("/proc/self/status").read())[1])

assert c_library.tune_allocator()
before = anonymous_kib()
thread = threading.Thread(target=lambda: [b"x" * (1 << 20) for _ in range(24)])
thread.start()
thread.join()
c_library.trim()
print(anonymous_kib() - before)
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="of glibc alone")
def test_the_images_that_a_thread_has_freed_are_returned_too():
    command = [sys.executable, "-c", KIB_KEPT_AFTER_A_THREAD]
    done = subprocess.run(command, capture_output=True, text=True, check=True, timeout=60)
    assert int(done.stdout) < 4_000


def test_nothing_happens_without_glibc(monkeypatch):
    for library in (object(), None):
        monkeypatch.setattr(c_library, "_LIBRARY", library)
        assert not c_library.trim()
        assert not c_library.tune_allocator()
        c_library.start_writeback(0)
