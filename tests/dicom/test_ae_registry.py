"""The AE registry file, its entries in a running node, and who may open an association."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import structlog.testing
import trio
import trio.testing

from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import replace
from meshpacs.common.workers import Workers
from meshpacs.dataset.uids import Service
from meshpacs.dicom import access_control, ae_registry
from meshpacs.dicom.access_control import AccessControl
from meshpacs.dicom.ae_registry import (
    MAX_ENTRIES,
    SERVICES,
    AeRegistry,
    RemoteAe,
    check_entry,
    read_ae_registry,
    write_ae_registry,
)
from meshpacs.dicom.protocol.pdu import (
    CALLED_TITLE_NOT_RECOGNIZED,
    CALLING_TITLE_NOT_RECOGNIZED,
    AssociateRequest,
    ProposedContext,
    UserInformation,
)
from meshpacs.node.core.pending_changes import pending_changes
from tests.dicom.running_server import FakeAeRegistry

CT = RemoteAe("CT1", "192.0.2.7", services=("echo", "store"))
VIEWER = RemoteAe("VIEWER", "localhost", 11113, services=("echo", "find", "move"))
WARD = RemoteAe("WARD", "198.51.100.0/24")


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "aes.toml"


# ---------------------------------------------------------------- the file


def test_entries_are_read_as_they_were_written(file: Path) -> None:
    assert read_ae_registry(file) == ()
    write_ae_registry(file, [VIEWER, CT, WARD])
    assert read_ae_registry(file) == (CT, VIEWER, WARD)
    assert VIEWER.address == "localhost:11113"
    assert WARD.address == "198.51.100.0/24"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("ae = 1", "expected a list in brackets"),
        ("[[ae]]\ntitle = 'X'", "entry 1: the key host is missing"),
        ("[[ae]]\ntitle = 'X'\nhost = 'h'\ncolour = 1", "entry 1: the key colour is not known"),
        ("[[ae]]\ntitle = 'X'\nhost = 'h'\nport = '104'", "entry 1: port: expected a whole number"),
        ("[[ae", "not TOML"),
        ("[[ae]]\ntitle = ''\nhost = 'h'", "not an AE title"),
        ("[[ae]]\ntitle = 'X'\nhost = 'h'\nservices = ['print']", "no service 'print'"),
        ("[[ae]]\ntitle = 'X'\nhost = 'h'\nport = 70000", "70000 is not a port"),
        (
            "[[ae]]\ntitle = 'X'\nhost = 'h'\nprefer = 'ExplicitLE'",
            "'ExplicitLE' is not a transfer",
        ),
        ("[[ae]]\ntitle = 'X'\nhost = 'h h'", "no host"),
        ("[[ae]]\ntitle = 'X'\nhost = '*'\nport = 104", "nothing can be sent"),
        ("[[ae]]\ntitle = 'X'\nhost = '192.0.2.7'\nshared = true", "without a port"),
    ],
)
def test_an_invalid_file_is_refused_with_its_path_and_the_reason(
    file: Path, text: str, message: str
) -> None:
    file.write_text(text, encoding="utf-8")
    with pytest.raises(LocalFault, match=message) as caught:
        read_ae_registry(file)
    assert str(file) in caught.value.what


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_the_file_may_be_saved_by_editors_of_windows(file: Path, encoding: str) -> None:
    write_ae_registry(file, [CT])
    file.write_bytes(file.read_text().replace("\n", "\r\n").encode(encoding))
    assert read_ae_registry(file) == (CT,)


def test_a_folder_in_place_of_the_file_is_refused(tmp_path: Path) -> None:
    with pytest.raises(LocalFault, match="cannot be read"):
        read_ae_registry(tmp_path)


def test_the_number_of_entries_and_of_shared_destinations_is_limited(file: Path) -> None:
    write_ae_registry(file, [CT] * (MAX_ENTRIES + 1))
    with pytest.raises(LocalFault, match="has 1025 entries"):
        read_ae_registry(file)
    write_ae_registry(file, [RemoteAe(f"AE{n}", "192.0.2.7", 104, shared=True) for n in range(129)])
    with pytest.raises(LocalFault, match="shares 129 destinations"):
        read_ae_registry(file)


def test_an_ae_title_has_at_most_16_ascii_characters_without_backslash() -> None:
    check_entry(RemoteAe("X" * 16, "h"), "here")
    for title in ("X" * 17, " X", "X\\Y", "Ä"):
        with pytest.raises(LocalFault):
            check_entry(RemoteAe(title, "h"), "here")


# ---------------------------------------------------------------- the registry of a running node


@asynccontextmanager
async def watched(file: Path) -> AsyncIterator[AeRegistry]:
    """A registry that follows the file."""
    registry = AeRegistry(file)
    async with trio.open_nursery() as nursery:
        await registry.load()
        await nursery.start(Workers().run, *registry.workers)
        yield registry
        nursery.cancel_scope.cancel()


async def test_entries_apply_to_callers_with_their_title_and_host(file: Path) -> None:
    anywhere = RemoteAe("ANY", "*", services=("echo",))
    write_ae_registry(file, [CT, VIEWER, WARD, anywhere, RemoteAe("X", "no-such-host.invalid")])
    async with watched(file) as registry:
        assert registry.allows("CT1", "192.0.2.7") == {"echo", "store"}
        assert registry.allows("CT1", "::ffff:192.0.2.7") == {"echo", "store"}
        assert registry.allows("CT1", "192.0.2.8") == frozenset()
        assert registry.allows("CT2", "192.0.2.7") == frozenset()
        assert registry.allows("WARD", "198.51.100.200") == set(SERVICES)
        assert registry.allows("VIEWER", "127.0.0.1") == {"echo", "find", "move"}
        assert registry.allows("ANY", "unknown") == {"echo"}
        assert registry.allows("CT1", "unknown") == frozenset()
        assert registry.allows("X", "192.0.2.7") == frozenset()
        assert registry.destination("VIEWER") == (VIEWER,)
        assert registry.destination("CT1") == ()


def test_the_preferred_transfer_syntax_is_that_of_the_entry_that_applies() -> None:
    implicit = RemoteAe("WARD", "192.0.2.0/24", prefer="ImplicitVRLittleEndian")
    by_uid = RemoteAe("WARD", "198.51.100.0/24", prefer="1.2.840.10008.1.2.1")
    registry = FakeAeRegistry(CT, implicit, by_uid)
    assert registry.prefers("WARD", "192.0.2.9") == "1.2.840.10008.1.2"
    assert registry.prefers("WARD", "198.51.100.9") == "1.2.840.10008.1.2.1"
    assert registry.prefers("WARD", "203.0.113.9") is None
    assert registry.prefers("CT1", "192.0.2.7") is None


async def test_a_changed_file_is_applied_whole_or_not_at_all(
    file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ae_registry, "POLL_S", 0.01)
    with structlog.testing.capture_logs() as lines:
        async with watched(file) as registry:

            async def logged(count: int) -> None:
                with trio.fail_after(60):
                    while len(lines) < count:
                        await trio.sleep(0.01)

            assert registry.allows("CT1", "192.0.2.7") == frozenset()
            write_ae_registry(file, [CT])
            await logged(2)
            assert registry.allows("CT1", "192.0.2.7")
            file.write_text("[[ae", encoding="utf-8")
            await logged(3)
            assert registry.allows("CT1", "192.0.2.7")
            file.unlink()
            await logged(4)
            assert not registry.allows("CT1", "192.0.2.7")
    assert [line["event"] for line in lines] == [
        "ae_book_in_force",
        "ae_book_in_force",
        "ae_book_kept_out",
        "ae_book_in_force",
    ]


async def test_a_change_can_be_read_before_the_next_check(file, monkeypatch):
    monkeypatch.setattr(ae_registry, "POLL_S", 3600)
    async with watched(file) as registry:
        write_ae_registry(file, [CT])
        await registry.refresh()
        assert registry.allows("CT1", "192.0.2.7")


async def test_a_mistake_in_the_file_is_reported_and_keeps_the_last_valid_one_after_a_restart(
    file: Path,
) -> None:
    write_ae_registry(file, [CT])
    async with watched(file) as registry:
        assert registry.problems() == ()
    file.write_text(file.read_text().replace("title =", "titel ="))
    async with watched(file) as registry:
        assert registry.allows("CT1", "192.0.2.7") == {"echo", "store"}
        (trouble,) = registry.problems()
        assert str(file) in trouble.what
        assert "titel" in trouble.what
        access = AccessControl(lambda: ("MESHPACS",), registry)
        with structlog.testing.capture_logs() as logs:
            assert access.rejection_of(REQUEST, "192.0.2.8")
        assert "titel" in logs[0]["mend"], "a command that reads the file would fail, too"
    file.unlink()
    async with watched(file) as registry:
        assert not registry.allows("CT1", "192.0.2.7")
    file.write_text("nonsense")
    async with watched(file) as registry:
        assert not registry.allows("CT1", "192.0.2.7")


async def test_host_names_are_looked_up_again_and_keep_their_addresses(
    file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ae_registry, "UNKNOWN_LOOK_UP_S", 0.01)
    monkeypatch.setattr(ae_registry, "LOOK_UP_S", 0.02)
    answers = iter([(), ("192.0.2.7",), (), ("192.0.2.9",)])
    last: list[tuple[str, ...]] = []
    seen: list[tuple[bool, bool]] = []

    def look_up(_: str) -> frozenset[str]:
        seen.append(
            (bool(registry.allows("CT", "192.0.2.7")), bool(registry.allows("CT", "192.0.2.9")))
        )
        last[:] = [next(answers, ("192.0.2.9",))]
        return frozenset(last[0])

    monkeypatch.setattr(ae_registry, "_addresses_of", look_up)
    write_ae_registry(file, [RemoteAe("CT", "ct.clinic.example")])
    registry = AeRegistry(file)
    async with trio.open_nursery() as nursery:
        await registry.load()
        await nursery.start(Workers().run, *registry.workers)
        with trio.fail_after(60):
            while len(seen) < 5:
                await trio.sleep(0.01)
        nursery.cancel_scope.cancel()
    assert seen[:5] == [(False, False), (False, False), (True, False), (True, False), (False, True)]


async def test_shared_titles_are_reported_after_each_valid_change_if_they_are_unique(
    file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ae_registry, "POLL_S", 0.01)
    send, reported = trio.open_memory_channel[tuple[str, ...]](9)
    viewer = RemoteAe("VIEWER", "192.0.2.20", 11112, shared=True)
    write_ae_registry(file, [viewer, CT, RemoteAe("TWICE", "192.0.2.21", 104, shared=True)])
    registry = AeRegistry(file, send.send)
    with structlog.testing.capture_logs() as logs, trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            await registry.load()
            await nursery.start(Workers().run, *registry.workers)
            assert await reported.receive() == ("TWICE", "VIEWER")
            file.write_text("nonsense", encoding="utf-8")
            while not [line for line in logs if line["event"] == "ae_book_kept_out"]:
                await trio.sleep(0.01)
            same = [RemoteAe("TWICE", f"192.0.2.{n}", 104, shared=True) for n in (21, 22)]
            write_ae_registry(file, [viewer, *same])
            # The invalid file has reported nothing: this is the next report.
            assert await reported.receive() == ("VIEWER",)
            nursery.cancel_scope.cancel()
    assert [line["title"] for line in logs if line["event"] == "ae_not_shared"] == ["TWICE"]


# ---------------------------------------------------------------- who may open an association

REQUEST = AssociateRequest(
    "MESHPACS",
    "CT1",
    (ProposedContext(1, "1.2.840.10008.1.1", ("1.2.3",)),),
    UserInformation(0, "1.2"),
)


@pytest.fixture
def access() -> AccessControl:
    return AccessControl(lambda: ("MESHPACS",), FakeAeRegistry(CT))


def test_callers_on_other_hosts_may_use_what_the_registry_allows(
    access: AccessControl,
) -> None:
    assert access.services("CT1", "192.0.2.7") == {Service.ECHO, Service.STORE}
    assert access.services("CT1", "192.0.2.8") == frozenset()


def test_a_rejection_is_logged_once_with_the_command_that_admits_the_caller(
    access: AccessControl,
) -> None:
    with structlog.testing.capture_logs() as logs:
        assert access.rejection_of(REQUEST, "192.0.2.7") is None
        for _ in range(3):
            assert access.rejection_of(REQUEST, "192.0.2.8") is CALLING_TITLE_NOT_RECOGNIZED
        other = replace(REQUEST, called="X")
        assert access.rejection_of(other, "192.0.2.7") is CALLED_TITLE_NOT_RECOGNIZED
        access.rejection_of(replace(REQUEST, calling="$(id) ;X"), "192.0.2.8")
    moved = (
        "It is listed at 192.0.2.7. If its address has changed, run `meshpacs dicom ae move CT1 "
        "192.0.2.8`. Check the address at the device first: any host can use this title, and would "
        "get its rights."
    )
    assert [(line["host"], line["mend"]) for line in logs] == [
        ("192.0.2.8", moved),
        ("192.0.2.7", "Call MESHPACS there, or set dicom.ae_titles here."),
        ("192.0.2.8", "meshpacs dicom ae add '$(id) ;X' 192.0.2.8"),
    ]


def test_the_number_of_remembered_rejections_is_limited(
    request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(access_control, "MAX_REMEMBERED", 2)
    access = request.getfixturevalue("access")
    with structlog.testing.capture_logs() as logs:
        for number in (1, 2, 3, 1):
            access.rejection_of(REQUEST, f"198.51.100.{number}")
    assert [line["host"][-1] for line in logs] == ["1", "2", "3", "1"]


async def test_only_an_edit_while_the_node_runs_gives_an_ae_its_rights_again(file: Path) -> None:
    write_ae_registry(file, [CT])
    async with watched(file) as registry:
        assert not pending_changes(file.parent)
        write_ae_registry(file, [CT, VIEWER])
        await registry.refresh()
        assert [{*each.added} for each in pending_changes(file.parent)] == [{*VIEWER.credentials}]
