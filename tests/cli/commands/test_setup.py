"""The process of `meshpacs setup`. Its views are tested in `tests/web/page/test_setup.py`."""

import signal
import subprocess
import sys

import pytest

from meshpacs.common.errors import LocalFault, only_fault
from meshpacs.node.core.home import Home
from meshpacs.web.setup_server import serve_setup
from testbed.nodes import free_ports

pytestmark = [pytest.mark.usefixtures("default_ports"), pytest.mark.timeout(420)]


async def test_a_setup_that_nobody_opens_ends_after_fifteen_minutes(tmp_path, monkeypatch):
    monkeypatch.setattr("meshpacs.web.page.setup.setup.KEY_S", 0.0)
    shown = []
    with pytest.raises(ExceptionGroup) as ended:
        await serve_setup(Home(tmp_path), shown.append)
    assert isinstance(fault := only_fault(ended.value), LocalFault)
    assert "15 minutes" in fault.what
    assert shown[0].startswith("http://127.0.0.1:")


async def test_the_setup_is_served_at_the_prepared_port_of_the_page(tmp_path, monkeypatch):
    monkeypatch.setattr("meshpacs.web.page.setup.setup.KEY_S", 0.0)
    address, shown = f"127.0.0.1:{free_ports(1)[0]}", []
    Home(tmp_path).config.write_text(f'web.listen = "{address}"', encoding="utf-8")
    with pytest.raises(ExceptionGroup):
        await serve_setup(Home(tmp_path), shown.append)
    assert shown[0].startswith(f"http://{address}/")


@pytest.mark.expensive
@pytest.mark.live
def test_an_interrupted_setup_says_how_to_continue(tmp_path):
    line = [sys.executable, "-m", "meshpacs.cli", "setup", "--home", tmp_path]
    with subprocess.Popen(
        line,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        # A shell ignores the signal for what it runs in the background.
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),  # noqa: PLW1509
    ) as process:
        try:
            assert "15 minutes" in process.stdout.readline()
            process.send_signal(signal.SIGINT)
            assert process.wait(30) == 130
        finally:
            process.kill()
        assert "continues here" in process.stderr.read()
