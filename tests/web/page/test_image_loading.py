"""The viewer's scripts: which frames are loaded, and how series are split and linked."""

from pathlib import Path

import pytest

from tests.web.script_tests import run_script_tests


@pytest.mark.parametrize("name", ["frames", "dimensions"])
def test_the_scripts_pass_their_tests(name):
    run_script_tests(Path(__file__).with_name(f"{name}.test.mjs"))
