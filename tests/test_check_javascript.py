"""`scripts/check-javascript` finds the mistakes of new files, and only theirs."""

import shutil
import subprocess
from pathlib import Path

import pytest

pytestmark = pytest.mark.release

SCRIPTS = Path(__file__).parents[1] / "scripts"


def check(scripts, **options):
    command = [shutil.which("bash"), scripts / "check-javascript"]
    return subprocess.run(command, capture_output=True, text=True, check=False, **options)


def test_a_missing_node_has_its_own_exit_code(tmp_path):
    checked = check(SCRIPTS, env={"PATH": str(tmp_path)})
    assert checked.returncode == 77
    assert "node is not installed" in checked.stderr


@pytest.mark.slow
def test_mistakes_are_reported_with_their_line_unless_the_file_is_exempt(tmp_path):
    shutil.copytree(SCRIPTS / "javascript", tmp_path / "scripts/javascript", symlinks=True)
    shutil.copy(SCRIPTS / "check-javascript", tmp_path / "scripts")
    for folder in ("meshpacs", "sim", "docs", "tests"):
        (tmp_path / folder).mkdir()
    for name, text in {
        "scripts/javascript/exempt.txt": "meshpacs/old.js\n",
        "meshpacs/old.js": "export const size = 1; unknown();",
        "meshpacs/new.js": 'import { size } from "./old.js";\nsize.trim();',
        "tests/new.test.mjs": "\n\nproces.exit();",
    }.items():
        (tmp_path / name).write_text(text)
    checked = check(tmp_path / "scripts")
    if checked.returncode == 77:
        pytest.skip(checked.stderr)
    assert checked.returncode == 1
    assert "meshpacs/new.js(2,6)" in checked.stdout
    assert "3:1  error  'proces' is not defined" in checked.stdout
    assert "old.js" not in checked.stdout
