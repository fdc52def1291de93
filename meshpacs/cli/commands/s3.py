"""`meshpacs s3`: keeps the images in an S3 bucket."""

import os
import time

import click

from meshpacs.admin_client.transport import Client, NodeNotRunning
from meshpacs.admin_client.wording import plural
from meshpacs.cli.commands.backup import paper_key
from meshpacs.cli.node_command import Answer, Output, home_command, node_command
from meshpacs.cli.options import home_option
from meshpacs.cli.output import (
    Json,
    ask_secret,
    if_interrupted,
    progress_text,
    tally_lines,
    warning,
)
from meshpacs.cli.typed_options import amount
from meshpacs.common.errors import LocalFault
from meshpacs.common.quantities import size
from meshpacs.common.typed_keys import visible
from meshpacs.node.core.home import Home

COMMANDS = {"Monitoring and backup": {"s3": "Keep the images in an S3 bucket."}}

POLL_S = 1.0

PATIENCE_S = 20.0
"""Seconds for which `move` keeps waiting while transfers fail."""


@click.group()
def s3() -> None:
    """Keep the images in an S3 bucket, encrypted, with the local disk as their cache."""


@node_command(s3)
def status(home: Home) -> Output:
    """Show where the images are. Exits with 1 if transfers fail."""
    yield from _answer(Client(home).get("/v1/s3"))


@home_command(s3)
@click.argument("url", required=False)
@click.option("--back", is_flag=True, help="Move all images to the local disk, out of the bucket.")
@click.option("--region", help="The bucket's region.")
@click.option(
    "--cache-gib", callback=amount, metavar="GIB", help="The size of the cache. Default: 100."
)
@click.option("--access-key", help='The access key ID; "" for the credentials of an AWS role.')
@click.option(
    "--new", is_flag=True, help="Continue with an empty bucket, because the former one is lost."
)
@click.option(
    "--take-over",
    is_flag=True,
    help="Let this restored node write to the bucket, in place of the former node.",
)
def move(
    url: str | None,
    region: str | None,
    cache_gib: float | None,
    access_key: str | None,
    *,
    back: bool,
    new: bool,
    take_over: bool,
    home: Home,
) -> Output:
    """Move the images to the bucket at URL, or back.

        meshpacs s3 move https://s3.example.org/north --cache-gib 500

    It asks for the credentials, unless the node has them or AWS_ACCESS_KEY_ID and
    AWS_SECRET_ACCESS_KEY are set. The node does the work and keeps serving, even after Ctrl-C or a
    restart. Exits with 1 if an image is lost or cannot be moved. A restored node only reads the
    bucket until you run this command with --take-over, which needs no URL.
    """
    from meshpacs.operation.s3.bucket_setup import S3Setup

    if back == (url is not None or take_over):
        raise click.UsageError("Name either the bucket's URL, or --back.")
    if back and new:
        raise click.UsageError("If the bucket is lost, first move to an empty one: URL --new.")
    setup = S3Setup(home)
    if back:
        setup.move_back()
    else:
        login = _login(access_key, is_known=setup.has_credentials)
        url = setup.connect(url, login, region, cache_gib, new=new, take_over=take_over)
    try:
        client = Client(home)
        client.post("/v1/config/reload")
        client.post("/v1/s3/retry")
    except NodeNotRunning:
        yield Answer({"wanted": url or "", "running": False})
        yield "The settings are changed. The images move once the node runs."
        return
    yield from _answer(_follow(client), is_move=True)
    if back and home.s3_restored.exists():
        yield "The objects stay in the bucket, because this node has not taken it over."


def _login(access_key: str | None, *, is_known: bool) -> tuple[str, str] | None:
    if access_key is None:
        if is_known:
            return None
        access_key = _credential("AWS_ACCESS_KEY_ID", "Access key ID", shown=True)
    if not (access_key := visible(access_key).strip()):
        return "", ""
    return access_key, _credential("AWS_SECRET_ACCESS_KEY", "Secret key")


def _credential(variable: str, name: str, *, shown: bool = False) -> str:
    if not (typed := visible(os.environ.get(variable) or ask_secret(name, shown=shown)).strip()):
        raise LocalFault(f"{name}: nothing was typed.", f"Type it, or set {variable}.")
    return typed


def _follow(client: Client) -> Json:
    """Wait until the images have moved, or transfers keep failing."""
    worked_s = time.monotonic()
    text = "connecting"
    advice = "`meshpacs s3 status` shows the progress."
    with (
        if_interrupted(lambda: f"The node continues ({text}). {advice}"),
        progress_text(text) as show,
    ):
        while True:
            began_s = time.monotonic()
            state = client.get("/v1/s3")
            kind = "waiting" if state["wanted"] else "uploaded"
            is_over = not (state[kind] > state["failed"] or state["comparing"] or state["problem"])
            # The bucket stays in use for the images that cannot come back.
            is_stuck = state["failed"] and not state["deletions"]
            is_over = is_over and (is_stuck or state["bucket"] == state["wanted"])
            worked_s = worked_s if state["problem"] else began_s
            if is_over or began_s > worked_s + PATIENCE_S:
                return state
            left = f"{plural(state[kind], 'image')} left, {size(state[f'{kind}_bytes'])}"
            text = "comparing the bucket with the index" if state["comparing"] else left
            show(text)
            time.sleep(max(POLL_S, 5 * (time.monotonic() - began_s)))


def _answer(state: Json, *, is_move: bool = False) -> Output:
    has_faults = state["failed"] or (is_move and state["lost"])
    yield Answer(state, incomplete=state["problem"] or has_faults)
    if not state["bucket"]:
        yield f"{'The remaining' if state['lost'] else 'All'} images are on the local disk."
    else:
        is_still = state["wanted"] or state["uploaded"] == state["failed"]
        moving = "" if is_still else " They are moving back."
        yield (
            f"{state['bucket']} has {plural(state['uploaded'], 'image')} "
            f"({size(state['uploaded_bytes'])}).{moving}\n"
            f"Only on the local disk: {plural(state['waiting'], 'image')} "
            f"({size(state['waiting_bytes'])}).\n"
            f"Cached: {size(state['cached_bytes'])} of {size(state['cache_limit_bytes'])}."
        )
        if state["deletions"]:
            yield f"Still to be deleted there: {plural(state['deletions'], 'image')}."
        if state["comparing"]:
            yield "The bucket is being compared with the index."
        if state["wanted"] and not state["key_saved"]:
            advice = "Write it down with `meshpacs s3 key`."
            yield f"No local file is removed until the key is saved. {advice}"
    if state["lost"]:
        advice = "`meshpacs health` says how to get them back."
        yield f"Lost: {plural(state['lost'], 'image')}. {advice}"
    if is_move or state["failed"]:
        place = "in the bucket" if state["wanted"] else "on the disk"
        yield from tally_lines(state["tally"], place)
    if state["problem"]:
        yield warning(state["problem"], "red")


@s3.command()
@click.option(
    "--enter", is_flag=True, help="Enter the key that you wrote down, if this host has lost it."
)
@home_option
def key(*, enter: bool, home: Home) -> None:
    """Write the bucket's key on paper. Without it, nobody can read the images there."""
    paper_key(home, enter=enter, take_over=True)
