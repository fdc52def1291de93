"""Keeps the home of the service in the registry, so that commands find it without `--home`."""

import sys
from contextlib import suppress
from pathlib import Path

KEY = r"SYSTEM\CurrentControlSet\Services\meshpacs\Parameters"
"""The service's registry key.

Only administrators can change it, and it is removed together with the service.
"""


def installed_home() -> Path | None:
    """The home of the service; None without a service, and on other systems."""
    if sys.platform == "win32":
        import winreg

        with suppress(OSError), winreg.OpenKey(winreg.HKEY_LOCAL_MACHINE, KEY) as key:
            return Path(winreg.QueryValueEx(key, "Home")[0])
    return None


def set_installed_home(folder: Path) -> None:
    """Record the home of the service, once that exists."""
    if sys.platform == "win32":
        import winreg

        with winreg.CreateKey(winreg.HKEY_LOCAL_MACHINE, KEY) as key:
            winreg.SetValueEx(key, "Home", 0, winreg.REG_SZ, str(folder))
