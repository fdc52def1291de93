"""In a new home, only the node's own account and root may call without an entry."""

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
from meshpacs.node.core.config_file import parse_config
from meshpacs.node.core.home import Home
from meshpacs.node.core.init_join import new_config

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
    access = AccessControl(lambda: ("MESHPACS",), registry, trusts_host=lambda: False)
    assert access.services("ANY", "127.0.0.1", account) == unlisted
    assert access.services("VIEWER", "127.0.0.1", account) == unlisted | {Service.FIND}
    assert not access.services("ANY", "192.0.2.7", account)
    assert not access.problems()


def test_only_older_homes_trust_all_accounts_and_are_told_how_to_end_that(tmp_path):
    assert not new_config(Home(tmp_path), "North").trust_host
    old = parse_config('name = "North"', "config.toml")
    access = AccessControl(tuple, AeRegistry(tmp_path), trusts_host=lambda: old.trust_host)
    assert access.services("ANY", "127.0.0.1", Account.OTHER) == set(Service)
    (note,) = access.problems()
    assert note.level is Health.FINE
    assert "config set dicom.trust_host=false" in note.mend
