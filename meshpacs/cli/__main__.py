"""Runs `meshpacs` as `python -m meshpacs.cli`, which is also how Windows starts the service."""

import sys
from functools import partial
from importlib import import_module
from pathlib import Path


def _load_service(folder: str) -> object:
    return partial(import_module("meshpacs.cli.windows_service").work, Path(folder))


match sys.platform, sys.argv[1:]:
    case "win32", ["service", "run", "--home", folder]:  # it must report before any slow import
        import_module("meshpacs.windows.services").serve(partial(_load_service, folder))
    case _:
        from meshpacs.cli.main import main

        main()
