"""`meshpacs dicom check` and `meshpacs dicom echo`: test the connection to an AE."""

import time
from typing import TYPE_CHECKING

import click

from meshpacs.admin_client.transport import Client
from meshpacs.admin_client.wording import milliseconds
from meshpacs.cli.commands.dicom import remote_ae
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.output import Json
from meshpacs.node.core.home import Home

if TYPE_CHECKING:
    from meshpacs.dicom.scu.c_echo import EchoAnswers
    from meshpacs.dicom.scu.requestor import AeEndpoint


SHARED_CHECK_S = 60.0
"""Seconds to wait for another member's check: three time-outs of 20 s."""


@node_command()
@remote_ae.remote_ae_options
@click.option(
    "--times",
    type=click.IntRange(1, 1000),
    default=1,
    show_default=True,
    help="How many times to measure.",
)
def echo(ae: remote_ae.TypedAe, times: int, home: Home) -> Output:
    """Measure how quickly an AE answers (C-ECHO).

    AE is a title from `meshpacs dicom ae list`, or TITLE@HOST:PORT.
    """
    remote = remote_ae.find_remote_ae(ae, home)
    answers = _measure(remote, times)
    yield Answer({**_connection(remote, answers.tls), "took_us": answers.took_us})
    for each_us in answers.took_us:
        yield f"{remote.called} answers in {milliseconds(each_us)}."


@node_command()
@remote_ae.remote_ae_options
def check(ae: remote_ae.TypedAe, home: Home) -> Output:
    """Test the connection to an AE.

        meshpacs dicom check VIEWER

    AE is a title from `meshpacs dicom ae list`, or TITLE@HOST:PORT. The test covers the address,
    the port, TLS, both AE titles and a C-ECHO. If the connection does not work, it says why and
    exits with 2. An AE that another clinic shares is tested by that clinic's node.
    """
    if _only_shared(ae.name, home):
        yield from _check_shared(ae.name, home)
        return
    remote = remote_ae.find_remote_ae(ae, home)
    answers = _measure(remote, 1)
    (took_us,) = answers.took_us
    yield Answer({**_connection(remote, answers.tls), "took_us": took_us})
    over = f" over {answers.tls}" if answers.tls else ""
    address = f"{remote.host}:{remote.port}"
    yield f"{remote.called} at {address} answers{over} in {milliseconds(took_us)}."


def _connection(remote: "AeEndpoint", tls_version: str) -> Json:
    return {
        "title": remote.called,
        "host": remote.host,
        "port": remote.port,
        "tls": tls_version or None,
    }


def _measure(remote: "AeEndpoint", times: int) -> "EchoAnswers":
    import trio

    from meshpacs.dicom.scu.c_echo import measure_echo

    return trio.run(measure_echo, remote, times)


def _only_shared(title: str, home: Home) -> bool:
    """Return whether an AE is not listed here with a port, but shared by another member."""
    from meshpacs.dicom.ae_registry import read_ae_registry

    if any(
        entry.title == title and entry.port for entry in read_ae_registry(home.ae_registry_file)
    ):
        return False
    return any(shared["title"] == title for shared in remote_ae.shared_by_others(home) or ())


def _check_shared(title: str, home: Home) -> Output:

    began_s = time.perf_counter()
    sharing = Client(home).post("/v1/destinations/check", {"title": title}, answer_s=SHARED_CHECK_S)
    took_us = round((time.perf_counter() - began_s) * 1_000_000)
    yield Answer({**sharing, "took_us": took_us})
    through = f"reached through {sharing['name']}"
    yield f"{title} answers, {through}, in {milliseconds(took_us)}."
