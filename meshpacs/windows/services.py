"""Talks to the service control manager of Windows: for commands, and as the service itself.

Functions raise OSError with the Windows error code.
"""

import ctypes
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from ctypes import addressof, byref
from ctypes.wintypes import BOOL, DWORD, HANDLE, LPCWSTR, LPVOID
from threading import Event

assert sys.platform == "win32"

from meshpacs.windows.api import function, this_process  # noqa: E402
from meshpacs.windows.sddl import SERVICE_NAME  # noqa: E402
from meshpacs.windows.service_state import ACCOUNT, ServiceState, State  # noqa: E402

CONNECT = 0x1
CREATE_SERVICE = 0x2
QUERY = 0x5
ALL_ACCESS = 0xF01FF
OWN_PROCESS = 0x10
AUTO_START = 2
ERROR_NORMAL = 1
DESCRIPTION = 1
FAILURE_ACTIONS = 2
DELAYED_START = 3
FAILURE_ACTIONS_FLAG = 4
SID_TYPE = 5
PRIVILEGES = 6
PRESHUTDOWN_INFO = 7
RESTART = UNRESTRICTED = 1
STOP = 1
INTERROGATE = 4
PRESHUTDOWN = 15
ACCEPT_STOP_AND_PRESHUTDOWN = 0x101
"""A service that accepts SHUTDOWN instead gets about 5 s, whatever it asks for."""
NO_ERROR = 0
NOT_IMPLEMENTED = 120
INVALID_LEVEL = 124
DOES_NOT_EXIST = 1060
OWN_ERROR = 1066
EXTENDED_LIMITS = 9
KILL_ON_JOB_CLOSE = 0x2000

RESTART_MS = 5_000
HINTS_MS = {State.STARTING: 120_000, State.STOPPING: 30_000}
"""How long Windows is asked to wait for the next state."""


class _Status(ctypes.Structure):
    """SERVICE_STATUS_PROCESS, which begins with SERVICE_STATUS."""

    _fields_ = tuple(
        (name, DWORD)
        for name in (
            "type", "state", "accepted", "error", "own_error", "step", "wait_ms", "pid", "flags"
        )
    )  # fmt: skip


class _FailureActions(ctypes.Structure):
    _fields_ = (
        ("reset_s", DWORD), ("message", LPCWSTR), ("command", LPCWSTR), ("count", DWORD),
        ("actions", LPVOID),
    )  # fmt: skip


class _JobLimits(ctypes.Structure):
    """JOBOBJECT_EXTENDED_LIMIT_INFORMATION."""

    _fields_ = (
        ("times", ctypes.c_int64 * 2), ("flags", DWORD), ("working_set", ctypes.c_size_t * 2),
        ("processes", DWORD), ("affinity", ctypes.c_size_t), ("classes", DWORD * 2),
        ("counters", ctypes.c_uint64 * 6), ("memory", ctypes.c_size_t * 4),
    )  # fmt: skip


_Main = ctypes.WINFUNCTYPE(None, DWORD, LPVOID)
_Handler = ctypes.WINFUNCTYPE(DWORD, DWORD, DWORD, LPVOID, LPVOID)


class _Entry(ctypes.Structure):
    _fields_ = (("name", LPCWSTR), ("main", _Main))


_SETTINGS = DWORD, DWORD, DWORD, LPCWSTR, LPCWSTR, LPVOID, LPCWSTR, LPCWSTR, LPCWSTR
_open_manager = function("advapi32.OpenSCManagerW", LPCWSTR, LPCWSTR, DWORD, returns=HANDLE)
_open = function("advapi32.OpenServiceW", HANDLE, LPCWSTR, DWORD, returns=HANDLE)
_close = function("advapi32.CloseServiceHandle", HANDLE)
_create = function(
    "advapi32.CreateServiceW", HANDLE, LPCWSTR, LPCWSTR, DWORD, *_SETTINGS, returns=HANDLE
)
_change = function("advapi32.ChangeServiceConfigW", HANDLE, *_SETTINGS, LPCWSTR)
_set_option = function("advapi32.ChangeServiceConfig2W", HANDLE, DWORD, LPVOID)
_query_config = function("advapi32.QueryServiceConfigW", HANDLE, LPVOID, DWORD, LPVOID)
_query_status = function("advapi32.QueryServiceStatusEx", HANDLE, DWORD, LPVOID, DWORD, LPVOID)
_start = function("advapi32.StartServiceW", HANDLE, DWORD, LPVOID)
_control = function("advapi32.ControlService", HANDLE, DWORD, LPVOID)
_delete = function("advapi32.DeleteService", HANDLE)
_dispatch = function("advapi32.StartServiceCtrlDispatcherW", LPVOID)
_register = function(
    "advapi32.RegisterServiceCtrlHandlerExW", LPCWSTR, _Handler, LPVOID, returns=HANDLE
)
_set_status = function("advapi32.SetServiceStatus", HANDLE, LPVOID)
_create_job = function("kernel32.CreateJobObjectW", LPVOID, LPCWSTR, returns=HANDLE)
_limit_job = function("kernel32.SetInformationJobObject", HANDLE, DWORD, LPVOID, DWORD)
_join_job = function("kernel32.AssignProcessToJobObject", HANDLE, HANDLE)


@contextmanager
def _closing(handle: int) -> Iterator[int]:
    try:
        yield handle
    finally:
        _close(handle)


@contextmanager
def _service(access: int = ALL_ACCESS) -> Iterator[int]:
    with (
        _closing(_open_manager(None, None, CONNECT)) as manager,
        _closing(_open(manager, SERVICE_NAME, access)) as service,
    ):
        yield service


def may_change() -> bool:
    """Whether this process has the rights of an administrator."""
    try:
        _close(_open_manager(None, None, CREATE_SERVICE))
    except PermissionError:
        return False
    return True


def query() -> ServiceState | None:
    """The state of the service; None if it is not installed. Every user may ask."""
    status = _Status()
    config = (DWORD * 2048)()  # QUERY_SERVICE_CONFIGW has at most 8 KiB
    try:
        with _service(QUERY) as service:
            _query_status(service, 0, byref(status), ctypes.sizeof(status), byref(DWORD()))
            _query_config(service, config, ctypes.sizeof(config), byref(DWORD()))
    except OSError as error:
        if error.winerror == DOES_NOT_EXIST:
            return None
        raise
    return ServiceState(State(status.state), config[1] == AUTO_START, status.pid, status.error)


def install(line: str) -> None:
    """Create the service, or update it. An existing service keeps its account."""
    settings = OWN_PROCESS, AUTO_START, ERROR_NORMAL, line, None, None, None
    with ExitStack() as stack:
        if query() is None:
            manager = stack.enter_context(_closing(_open_manager(None, None, CREATE_SERVICE)))
            created = _create(
                manager, SERVICE_NAME, SERVICE_NAME, ALL_ACCESS, *settings, ACCOUNT, None
            )
            service = stack.enter_context(_closing(created))
        else:
            service = stack.enter_context(_service())
            _change(service, *settings, None, None, None)
        restart = (DWORD * 2)(RESTART, RESTART_MS)  # Windows repeats the last action for ever
        privileges = ctypes.create_unicode_buffer("SeChangeNotifyPrivilege\0", 25)
        for option, value in (
            (DESCRIPTION, LPCWSTR("Stores this clinic's DICOM studies, and serves them.")),
            (FAILURE_ACTIONS, _FailureActions(86_400, None, None, 1, addressof(restart))),
            (FAILURE_ACTIONS_FLAG, BOOL(1)),  # even after an error that the service reports
            (SID_TYPE, DWORD(UNRESTRICTED)),  # ACLs then name the service, whatever its account
            (PRIVILEGES, LPVOID(addressof(privileges))),  # only the one that every user has
            (PRESHUTDOWN_INFO, DWORD(HINTS_MS[State.STOPPING])),
        ):
            _set_option(service, option, byref(value))
        try:  # at boot, disks and network are not ready, and all is slow
            _set_option(service, DELAYED_START, byref(BOOL(1)))
        except OSError as error:
            if error.winerror != INVALID_LEVEL:  # Wine lacks this option
                raise


def start() -> None:
    """Ask for a start, without waiting for it."""
    with _service() as service:
        _start(service, 0, None)


def stop() -> None:
    """Ask for a stop, without waiting for it."""
    with _service() as service:
        _control(service, STOP, byref(_Status()))


def delete() -> None:
    """Remove the service."""
    with _service() as service:
        _delete(service)


def serve(load: Callable[[], Callable[[Event], None]]) -> None:
    """Run as the Windows service until the work returns.

    The work must return when its event is set. Windows ends a service that has not reported within
    30 s. So `load`, which imports and returns the work, runs after the first report. All processes
    that the work starts end with this one, even if this one is killed.
    """
    stopping = Event()
    handles = []

    def report(state: State, *, failed: bool = False) -> None:
        status = _Status(OWN_PROCESS, state.value, error=OWN_ERROR * failed, own_error=failed)
        if state is State.RUNNING:
            status.accepted = ACCEPT_STOP_AND_PRESHUTDOWN
        elif state in HINTS_MS:
            status.step = 1
            status.wait_ms = HINTS_MS[state]
        _set_status(handles[0], byref(status))

    @_Handler
    def control(code: int, _event: int, _data: object, _context: object) -> int:
        if code in (STOP, PRESHUTDOWN):
            report(State.STOPPING)
            stopping.set()
        return NO_ERROR if code in (STOP, PRESHUTDOWN, INTERROGATE) else NOT_IMPLEMENTED

    @_Main
    def main(_count: int, _arguments: object) -> None:
        handles.append(_register(SERVICE_NAME, control, None))
        failed = True
        try:
            report(State.STARTING)
            job = _create_job(None, None)
            limits = _JobLimits(flags=KILL_ON_JOB_CLOSE)
            _limit_job(job, EXTENDED_LIMITS, byref(limits), ctypes.sizeof(limits))
            _join_job(job, this_process())
            work = load()
            report(State.RUNNING)
            work(stopping)
            failed = False
        finally:
            report(State.STOPPED, failed=failed)

    _dispatch((_Entry * 2)(_Entry(SERVICE_NAME, main)))
