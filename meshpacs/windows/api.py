"""Calls functions of the Windows API."""

import ctypes
import sys
from collections.abc import Callable
from ctypes.wintypes import BOOL, HANDLE
from functools import cache
from typing import Any

assert sys.platform == "win32"

_library = cache(lambda name: ctypes.WinDLL(name, use_last_error=True))


def function(name: str, *arguments: Any, returns: Any = BOOL) -> Callable[..., Any]:
    """Bind the Windows function `library.Name`.

    Calling it raises OSError if it returns nothing or 0.
    """

    def check(result: Any, *_: object) -> Any:
        if not result:
            raise ctypes.WinError(ctypes.get_last_error())
        return result

    found = unchecked(name, *arguments, returns=returns)
    found.errcheck = check
    return found


def unchecked(name: str, *arguments: Any, returns: Any) -> Any:
    """Like `function`, for a Windows function that reports errors in another way."""
    library, _, symbol = name.partition(".")
    found = _library(library)[symbol]
    found.argtypes = arguments
    found.restype = returns
    return found


close_handle = function("kernel32.CloseHandle", HANDLE)
this_process = function("kernel32.GetCurrentProcess", returns=HANDLE)
