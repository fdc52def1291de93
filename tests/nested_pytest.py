"""Support for tests that run pytest on test files of their own."""

import os
from pathlib import Path

PROJECT = Path(__file__).parents[1]


def nested_environment() -> dict[str, str]:
    """Return an environment in which pytest finds the project and loads only named plugins."""
    return os.environ | {
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        "PYTEST_ADDOPTS": "",
        "PYTHONPATH": f"{PROJECT}{os.pathsep}{PROJECT / 'scripts'}",
    }
