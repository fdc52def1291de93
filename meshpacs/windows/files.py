"""Reads and sets the ACLs of files, and flushes folders.

The service's account has no password, and no privilege except to pass through folders. An ACL that
names only single users or the clinic's own groups is left as it is.
"""

import ctypes
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from ctypes import byref
from ctypes.wintypes import BOOL, DWORD, HANDLE, LPCWSTR, LPVOID, LPWSTR
from functools import cache
from pathlib import Path
from typing import TypeVar

assert sys.platform == "win32"

from meshpacs.windows.api import close_handle, function, this_process, unchecked  # noqa: E402

OWNER = 0x1
DACL = 0x4
PROTECTED_DACL = 0x8000_0000
FILE_OBJECT = SDDL_REVISION = TOKEN_USER = 1
TOKEN_QUERY = 0x8
GENERIC_WRITE = 0x4000_0000
SHARE_ALL = 0x7
OPEN_EXISTING = 3
BACKUP_SEMANTICS = 0x0200_0000

CANNOT_FLUSH = frozenset({1, 5, 32, 50, 87})
"""Error codes: invalid function, access denied, sharing violation, unsupported, bad parameter."""

_get_security = unchecked(
    "advapi32.GetNamedSecurityInfoW", LPCWSTR, DWORD, DWORD, *[LPVOID] * 5, returns=DWORD
)
_set_security = unchecked(
    "advapi32.SetNamedSecurityInfoW", LPCWSTR, DWORD, DWORD, *[LPVOID] * 4, returns=DWORD
)
_to_text = function(
    "advapi32.ConvertSecurityDescriptorToStringSecurityDescriptorW",
    *(LPVOID, DWORD, DWORD, LPVOID, LPVOID),
)
_from_text = function(
    "advapi32.ConvertStringSecurityDescriptorToSecurityDescriptorW", LPCWSTR, DWORD, LPVOID, LPVOID
)
_acl_of = function("advapi32.GetSecurityDescriptorDacl", *[LPVOID] * 4)
_open_token = function("advapi32.OpenProcessToken", HANDLE, DWORD, LPVOID)
_token_value = function("advapi32.GetTokenInformation", HANDLE, DWORD, LPVOID, DWORD, LPVOID)
_sid_to_text = function("advapi32.ConvertSidToStringSidW", LPVOID, LPVOID)
_free = unchecked("kernel32.LocalFree", LPVOID, returns=LPVOID)
_open = unchecked(
    "kernel32.CreateFileW", LPCWSTR, DWORD, DWORD, LPVOID, DWORD, DWORD, HANDLE, returns=HANDLE
)
_flush = function("kernel32.FlushFileBuffers", HANDLE)

Pointer = TypeVar("Pointer", LPVOID, LPWSTR)


@contextmanager
def _freed(pointer: Pointer) -> Iterator[Pointer]:
    try:
        yield pointer
    finally:
        _free(pointer)


@cache
def current_user() -> str:
    """The SID of this process's user."""
    token = HANDLE()
    user = (LPVOID * 32)()  # a pointer to the SID, which follows it
    _open_token(this_process(), TOKEN_QUERY, byref(token))
    try:
        _token_value(token, TOKEN_USER, user, ctypes.sizeof(user), byref(DWORD()))
    finally:
        close_handle(token)
    with _freed(LPWSTR()) as text:
        _sid_to_text(user[0], byref(text))
        return str(text.value)


def read_security(path: Path) -> str:
    """The owner and the ACL of a file or folder."""
    with _freed(LPVOID()) as found, _freed(LPWSTR()) as text:
        if code := _get_security(str(path), FILE_OBJECT, OWNER | DACL, *[None] * 4, byref(found)):
            raise ctypes.WinError(code)
        _to_text(found, SDDL_REVISION, OWNER | DACL, byref(text), None)
        return str(text.value)


def set_acl(path: Path, text: str) -> None:
    """Replace an ACL. Windows passes a folder's ACL on to everything inside it."""
    with _freed(LPVOID()) as descriptor:
        acl = LPVOID()
        _from_text(text, SDDL_REVISION, byref(descriptor), None)
        _acl_of(descriptor, byref(BOOL()), byref(acl), byref(BOOL()))
        if code := _set_security(
            str(path), FILE_OBJECT, DACL | PROTECTED_DACL, None, None, acl, None
        ):
            raise ctypes.WinError(code)


def flush(path: Path) -> None:
    """Make a file, or the entries of a folder, durable. `os.open` cannot open a folder."""
    handle = _open(str(path), GENERIC_WRITE, SHARE_ALL, None, OPEN_EXISTING, BACKUP_SEMANTICS, None)
    try:
        if handle == HANDLE(-1).value:
            raise ctypes.WinError(ctypes.get_last_error())
        try:
            _flush(handle)
        finally:
            close_handle(handle)
    except OSError as error:
        # Some servers flush no folders, and the folder above the images may be somebody else's.
        if error.winerror not in CANNOT_FLUSH or not path.is_dir():
            raise
