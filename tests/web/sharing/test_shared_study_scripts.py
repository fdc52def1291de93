"""The scripts that load a shared study."""

from pathlib import Path

import pytest

from tests.web.script_tests import run_script_tests


@pytest.mark.expensive
def test_requests_survive_lost_connections_and_leaves_are_verified():
    run_script_tests(Path(__file__).with_name("shared_study.test.mjs"))
