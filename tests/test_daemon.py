"""A start is reported, and DICOMweb leaves the host only over TLS."""

import gc
import weakref
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from meshpacs import daemon
from meshpacs.common.errors import LocalFault
from meshpacs.node.core.config import Config
from meshpacs.node.core.home import Home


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


def test_an_image_in_an_old_reference_cycle_is_freed_with_the_other_memory(request):
    request.addfinalizer(gc.enable)
    gc.disable()
    image = memoryview(bytes(1_000))
    reference, cycle = weakref.ref(image), [image]
    cycle.append(cycle)
    gc.collect()  # moves the cycle into the oldest generation
    del image, cycle
    assert reference() is not None
    daemon.return_memory()
    assert reference() is None
