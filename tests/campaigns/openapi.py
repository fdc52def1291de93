"""Sends requests that schemathesis generates from the OpenAPI document of DICOMweb.

No answer may be a server error, or have a status or media type that the document does not name.
"""

import argparse
import os
import shutil
import subprocess
import sys
from pathlib import Path

from meshpacs.node.core.home import Home
from meshpacs.web.tokens import TokenRole, add_token
from testbed.images import stock
from testbed.nodes import NotHere, single_node
from tests.campaigns.campaign import Campaign, CampaignContext, Expected, Outcome, check_log

CHECKS = "not_a_server_error,status_code_conformance,content_type_conformance"

STUDIES = 5


def add_options(parser: argparse.ArgumentParser) -> None:
    """How long."""
    parser.add_argument("--seconds", type=int, default=300)


def run(options: argparse.Namespace, context: CampaignContext) -> Outcome:
    """Generate requests to a node with a few studies."""
    program = shutil.which("schemathesis", path=str(Path(sys.executable).parent))
    if program is None:
        raise NotHere("It needs schemathesis: pip install schemathesis.")
    outcome = Outcome()
    stock(context.folder / "archive", 0, STUDIES, 3)
    with single_node(context.folder) as node:
        shutil.rmtree(node.archive, ignore_errors=True)
        shutil.move(context.folder / "archive", node.archive)
        (node.archive / "accept").touch()
        node.up()
        home = Home(node.home)
        running = home.running()
        assert running is not None
        token = add_token(home.tokens_file, "campaign", TokenRole.STAFF)
        done = subprocess.run(
            [
                program, "--no-color", "run", f"http://{running['web']}/dicomweb/openapi.json",
                "--header", f"Authorization: Bearer {token}", "--checks", CHECKS,
                "--max-time", str(options.seconds), "--seed", str(context.seed),
                "--continue-on-failure", "--generation-database", "none", "--warnings", "off",
            ],
            capture_output=True, encoding="utf-8", check=False, cwd=context.folder,
            env={
                **os.environ,
                "SCHEMATHESIS_HOOKS": "tests.campaigns.openapi_hooks",
                "PYTHONPATH": os.pathsep.join(sys.path),
            },
        )  # fmt: skip
        outcome.notes += [line for line in done.stdout.splitlines() if " generated, " in line]
        outcome.check(done.returncode == 0, done.stdout[-5000:] + done.stderr[-1000:])
        node.down()
        check_log(node.log, node.name, outcome, REFUSED)
    return outcome


REFUSED = Expected("generated bodies are no instances", "dicomweb_instance_refused")

OPENAPI = Campaign(
    "openapi",
    "Does DICOMweb answer all requests that fit its OpenAPI document as this says? "
    "About 5 minutes.",
    add_options,
    run,
)
