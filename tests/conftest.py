"""What holds for every test."""

import gc
import logging
import os
import socket
import subprocess
import sys
import time
import traceback
import warnings
from contextlib import suppress
from functools import cache
from pathlib import Path
from types import SimpleNamespace

import pytest
import structlog
import trio
from hypothesis import HealthCheck, settings
from nacl.pwhash import argon2id

from meshpacs.archive.files import disk_space
from meshpacs.archive.files.blob_store import SUBFOLDERS
from meshpacs.common import disk, workers
from meshpacs.common.acting_user import NOBODY, act_for
from meshpacs.common.limits import RESERVE_FILE_BYTES
from meshpacs.node.core.home import select
from tests.costs import CostReport, start_with_costly_files
from tests.fork_server import close_servers, fork_or_execute
from tests.repeatable import RepeatableFailures
from tests.skips import SkippedTests
from tests.stall_free_clock import StallFreeClock

# How quick a machine is says nothing about a rule: no test may fail because another program took
# the processor while its examples were drawn. Where the variable CI is set, Hypothesis would
# derandomize by default, and so ignore the seed that scripts/check gives it.
settings.register_profile(
    "meshpacs",
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
    print_blob=True,
    derandomize=False,
)
settings.load_profile("meshpacs")

# pynetdicom installs programs with the names of DCMTK's, which an active environment finds first.
os.environ["PATH"] = os.pathsep.join(
    folder for folder in os.get_exec_path() if Path(folder) != Path(sys.executable).parent
)


def pytest_addoption(parser):
    parser.addoption(
        "--list-repeatable",
        type=Path,
        metavar="FILE",
        help="list the failed tests in this file if each of them has the marker `live`",
    )
    parser.addoption(
        "--list-skips",
        type=Path,
        metavar="FILE",
        help="append the skipped tests to this file, unless tests/skips.py allows their reason",
    )
    parser.addoption(
        "--cpu-budget",
        type=float,
        metavar="SECONDS",
        help="name the tests that take more processor time, unless a marker allows that",
    )
    parser.addoption(
        "--slowest-files", type=int, default=0, metavar="N", help="name the N slowest files"
    )


def pytest_configure(config):
    if (file := config.getoption("list_repeatable")) is not None:
        config.pluginmanager.register(RepeatableFailures(file))
    is_worker = hasattr(config, "workerinput")  # xdist passes its reports on
    if (file := config.getoption("list_skips")) is not None and not is_worker:
        config.pluginmanager.register(SkippedTests(file))
    report = CostReport(config.getoption("slowest_files"), config.getoption("cpu_budget"))
    config.pluginmanager.register(report)


def pytest_unconfigure():
    close_servers()


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Hide modules and collected tests from the garbage collector, which would often scan them."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(20_000, 10, 10)  # as `daemon.collect_seldom` does
        gc.enable()


@pytest.hookimpl(trylast=True)  # after `-m` has deselected tests
def pytest_collection_modifyitems(items):
    start_with_costly_files(items)


@pytest.fixture(autouse=True)
def _same_order_of_tasks(request):
    """trio runs tasks that are ready in a random order. `SCHEDULE=n` chooses another one."""
    trio._core._run._r.seed(f"{os.environ.get('SCHEDULE', '0')} {request.node.nodeid}")


@pytest.fixture(autouse=True)
def _no_acting_user_or_home():
    """A command that a test calls in this process sets the acting user and `--home` for good."""
    yield
    act_for(NOBODY)
    select(None)


@pytest.fixture(autouse=True)
def _logging_as_before():
    """A command that a test calls in this process would go on logging to the test's stderr."""
    root, config = logging.getLogger(), structlog.get_config()
    handlers, level, show = list(root.handlers), root.level, warnings.showwarning
    yield
    root.handlers[:] = handlers
    root.setLevel(level)
    warnings.showwarning = show
    structlog.configure(**config)


@pytest.fixture(autouse=True)
def monotonic_peer_timeouts():
    """pynetdicom times out by the wall clock, which jumps when a virtual machine is resumed."""
    if timer := sys.modules.get("pynetdicom.timer"):
        timer.time = SimpleNamespace(time=time.monotonic)


@pytest.fixture(autouse=True)
def worker_bugs():
    """A node survives a bug in a worker, but a test does not, unless it clears this list."""
    bugs, log_fault = [], workers.log_fault

    def note(name, fault, *event):
        if isinstance(fault, workers.Bug):
            bugs.append(f"{name}: {traceback.format_exc()}")
        log_fault(name, fault, *event)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(workers, "log_fault", note)
        yield bugs
    assert not bugs, "\n".join(bugs)


@pytest.fixture(autouse=True)
def sparse_reserve():
    """Give an archive's reserve no blocks: on tmpfs they take a tenth of a node's start and end."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(disk_space, "_allocate", lambda file: os.ftruncate(file, RESERVE_FILE_BYTES))
        yield


@pytest.fixture(autouse=True)
def quick_digests():
    """Make the digests of passwords cheap. Each takes a tenth of a second otherwise."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(argon2id, "OPSLIMIT_INTERACTIVE", argon2id.OPSLIMIT_MIN)
        patch.setattr(argon2id, "MEMLIMIT_INTERACTIVE", argon2id.MEMLIMIT_MIN)
        yield patch


@pytest.fixture
def tmp_path(tmp_path):
    """Remove the empty subfolders of archives at the end, with fewer system calls than pytest."""
    yield tmp_path
    for parent, folders, _ in os.walk(tmp_path):
        if len(folders) == len(SUBFOLDERS):
            for name in folders:
                with suppress(OSError):
                    os.rmdir(f"{parent}/{name}")  # noqa: PTH106
            folders.clear()


@pytest.fixture(autouse=True, scope="session")
def _pynetdicom_gets_its_responses():
    """Its reactor may count as paused just after it woke up, and then drops the next response."""
    with pytest.MonkeyPatch.context() as patch:
        if (dimse := sys.modules.get("pynetdicom.dimse")) is not None:
            get_msg = dimse.DIMSEServiceProvider.get_msg

            def unless_paused(provider, block=False):
                may_take = block or provider.assoc._reactor_checkpoint.is_set()
                return get_msg(provider, block) if may_take else (None, None)

            patch.setattr(dimse.DIMSEServiceProvider, "get_msg", unless_paused)
        yield


@pytest.fixture(autouse=True, scope="session")
def _pynetdicom_closes_its_sockets():
    """It leaves a socket open that the peer has reset, and the warning would fail any test."""

    def close(connection):
        if sock := connection.socket:
            with suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)
            sock.close()

    with pytest.MonkeyPatch.context() as patch:
        if (transport := sys.modules.get("pynetdicom.transport")) is not None:
            patch.setattr(transport.AssociationSocket, "_shutdown_socket", close)
        yield


@pytest.fixture
def default_ports(tmp_path_factory):
    """Run the tests of `meshpacs setup` one at a time, also in different workers.

    A set-up frees its ports just before its node starts, and another one would take them.
    """
    with disk.locked(tmp_path_factory.getbasetemp().parent / "default-ports"):
        yield


@pytest.fixture(autouse=True, scope="session")
def _s3_clients_share_their_models():
    """Each new client of botocore would parse megabytes of JSON again."""
    with pytest.MonkeyPatch.context() as patch:
        with suppress(ImportError):  # without the extra `s3`
            from botocore import session

            patch.setattr(session, "create_loader", cache(session.create_loader))
        yield


@pytest.fixture(scope="session")
def s3_store(tmp_path_factory):
    """SeaweedFS with a bucket that keeps versions. It takes 20 s to start."""
    from testbed.nodes import NotHere
    from testbed.seaweedfs import ENVIRONMENT, program, seaweedfs

    try:
        program()
    except NotHere as error:
        pytest.skip(str(error))
    with pytest.MonkeyPatch.context() as environment:
        for name, value in ENVIRONMENT.items():
            environment.setenv(name, value)
        with seaweedfs(tmp_path_factory.mktemp("s3"), versions=True) as store:
            yield store


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    """Give a test and its fixtures forked processes and a clock, unless a marker forbids it."""
    with pytest.MonkeyPatch.context() as patch:
        if item.get_closest_marker("live") is None:
            patch.setattr(trio._core._run, "SystemClock", StallFreeClock)
        if sys.platform == "linux" and item.get_closest_marker("no_fork") is None:
            patch.setattr(subprocess.Popen, "_execute_child", fork_or_execute)
        return (yield)
