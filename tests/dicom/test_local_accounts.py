"""Only the node's own account and root may call without an entry."""

import os
import sys
from contextlib import asynccontextmanager

import pytest
import trio

from meshpacs.common.problems import Health
from meshpacs.dataset.uids import Service
from meshpacs.dicom import local_accounts
from meshpacs.dicom.access_control import AccessControl
from meshpacs.dicom.ae_registry import AeRegistry, add_ae
from meshpacs.dicom.local_accounts import Account, account_of

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux names the account")

V4, V6 = trio.socket.AF_INET, trio.socket.AF_INET6


@asynccontextmanager
async def connection(host="127.0.0.1", dialed="127.0.0.1"):
    """The calling and the accepted socket."""
    with (
        trio.socket.socket(V6 if ":" in host else V4) as listener,
        trio.socket.socket(V6 if ":" in dialed else V4) as caller,
    ):
        try:
            await listener.bind((host, 0))
        except OSError:
            pytest.skip(f"this host lacks {host}")
        listener.listen()
        await caller.connect((dialed, listener.getsockname()[1]))
        with (await listener.accept())[0] as accepted:
            yield caller, accepted


@pytest.mark.parametrize(
    "hosts",
    [(), ("::1", "::1"), ("127.0.0.1", "::ffff:127.0.0.1")],  # Java dials the last
)
async def test_the_own_account_is_recognised(hosts):
    async with connection(*hosts) as (_, accepted):
        assert account_of(accepted) is Account.OWN


async def test_another_account_is_recognised():
    if os.geteuid():
        pytest.skip("only root can give a socket away")
    async with connection() as (caller, accepted):
        os.fchown(caller.fileno(), 4711, -1)
        assert account_of(accepted) is Account.OTHER


async def test_a_caller_that_has_hung_up_is_not_taken_for_root():
    async with connection() as (caller, accepted):
        caller.close()
        assert account_of(accepted) is Account.OTHER


async def test_the_account_is_unknown_on_other_systems(monkeypatch):
    async with connection() as (_, accepted):
        with monkeypatch.context() as patch:
            patch.setattr(local_accounts.sys, "platform", "darwin")
            assert account_of(accepted) is Account.UNKNOWN


@pytest.mark.parametrize(
    ("account", "unlisted"),
    [
        (Account.OWN, set(Service)),
        (Account.OTHER, set()),
        (Account.UNKNOWN, {Service.ECHO, Service.STORE}),
    ],
)
async def test_an_entry_adds_to_what_an_account_may_do(tmp_path, account, unlisted):
    add_ae(tmp_path / "aes.toml", "VIEWER", "127.0.0.1", services=("find",))
    await (registry := AeRegistry(tmp_path / "aes.toml")).load()
    access = AccessControl(lambda: ("MESHPACS",), registry)
    assert access.services("ANY", "127.0.0.1", account) == unlisted
    assert access.services("VIEWER", "127.0.0.1", account) == unlisted | {Service.FIND}
    assert not access.services("ANY", "192.0.2.7", account)
    access.recent.note("VIEWER", "127.0.0.1", services=("get",))
    assert not list(access.problems())


@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
async def test_the_accounts_of_a_once_trusted_host_may_store_and_no_more(tmp_path, host):
    await (registry := AeRegistry(tmp_path / "aes.toml")).load()
    access = AccessControl(tuple, registry, has_local_senders=lambda: True)
    assert access.services("ANY", host, Account.OTHER) == {Service.ECHO, Service.STORE}
    assert not access.services("ANY", "192.0.2.7", Account.OTHER)


async def test_a_refused_local_caller_is_named_until_its_remedy_is_applied(tmp_path):
    file = tmp_path / "aes.toml"
    await (registry := AeRegistry(file)).load()
    access = AccessControl(tuple, registry, has_local_senders=lambda: True)
    access.recent.note("CT1", "127.0.0.1")
    access.recent.note("REMOTE", "192.0.2.7", services=("find",))
    access.recent.note("VIEWER", "127.0.0.1", services=("find",))
    (problem,) = access.problems()
    assert (problem.level, "VIEWER" in problem.what) == (Health.DEGRADED, True)
    assert "`meshpacs dicom ae add VIEWER 127.0.0.1 --service find`" in problem.mend
    add_ae(file, "VIEWER", "127.0.0.1", services=("find",))
    await registry.load()
    assert not list(access.problems())
