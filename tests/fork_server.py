"""Starts nodes and their workers by forking a process that has imported their code. Linux only.

Imports take most of the time of a start. The server forks twice, and the test's process adopts the
orphan. So signals, `wait` and exit codes work as for any child of `subprocess.Popen`. Resource
limits, namespaces and the umask are the server's: a test that changes them needs the marker
`no_fork`.
"""

import ctypes
import gc
import inspect
import json
import os
import runpy
import socket
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from importlib import import_module

NODE, DECODER = "meshpacs.cli", "meshpacs.transcoding.worker"
COMPRESSOR = "meshpacs.compression.worker"
WORKERS = (DECODER, COMPRESSOR, "meshpacs.deidentification.worker")

COMMANDS = ("up", "init", "join", "config", "backup", "restore", "dicom", "s3", "token", "user")
"""The commands that import much of the node. The others start quickly."""

READ_AT_START = ("PYTHON", "COVERAGE_", "LC_", "LANG", "TZ", "LD_", "MALLOC_")
"""Prefixes of variables that a running interpreter ignores. Other values need another server."""

UNSUPPORTED = ("cwd", "pass_fds", "preexec_fn", "start_new_session", "uid")
"""With one of these arguments, `Popen` starts a new interpreter."""

PR_SET_CHILD_SUBREAPER = 36
MAX_REQUEST_BYTES = 1 << 18

_execute_child = subprocess.Popen._execute_child
_servers: dict[tuple[object, ...], "Server"] = {}
_one_fork = threading.Lock()


def fork_or_execute(process: subprocess.Popen, *arguments: object) -> None:
    """Replaces `Popen._execute_child`: forks nodes and workers, and executes other programs."""
    given = inspect.signature(_execute_child).bind(process, *arguments).arguments
    argv = _forkable_argv(given["args"])
    if argv is None or any(given[name] for name in UNSUPPORTED):
        _execute_child(process, *arguments)
        return
    environment = dict(os.environ if given["env"] is None else given["env"])
    key = (argv[0], *sorted(v for v in environment.items() if v[0].startswith(READ_AT_START)))
    ends = given["p2cread"], given["c2pwrite"], given["errwrite"]
    streams = [inherited if end == -1 else end for inherited, end in enumerate(ends)]
    with _one_fork:
        if key not in _servers:
            _servers[key] = Server(argv[0], environment)
        try:
            process.pid = _servers[key].fork(argv, environment, streams)
        except BaseException:
            _servers.pop(key).close()  # the next request would get this one's answer
            raise
    process._child_created = True
    pipes = "p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite"
    process._close_pipe_fds(*(given[name] for name in pipes))


def close_servers() -> None:
    """End all servers. The processes that they have forked go on."""
    while _servers:
        _servers.popitem()[1].close()


def _forkable_argv(command: object) -> list[str] | None:
    match command:
        case [sys.executable, "-m", module, "--home", home, name, *options] if (
            module == NODE and name in COMMANDS
        ):
            return [NODE, "--home", str(home), name, *map(str, options)]
        case [sys.executable, "-P", "-m", module] if module in WORKERS:
            return [module]
    return None


class Server:
    """A process that has imported one program, and forks on request."""

    def __init__(self, module: str, environment: Mapping[str, str]) -> None:
        self._socket, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs:
            self._process = subprocess.Popen(
                [sys.executable, "-P", __file__, module, str(theirs.fileno())],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                pass_fds=[theirs.fileno()],
                env=environment,
            )

    def fork(self, argv: list[str], environment: dict[str, str], streams: Sequence[int]) -> int:
        """Run the program as a child of the calling process, and return its process ID."""
        request = json.dumps([argv, environment, os.getcwd()]).encode()  # noqa: PTH109
        prctl = ctypes.CDLL(None).prctl
        prctl(PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1))
        try:
            socket.send_fds(self._socket, [request], streams)
            pid, adopted = self._socket.recv(32), self._socket.recv(32)
        finally:
            prctl(PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(0))
        assert adopted, f"The fork server of {argv[0]} has ended; see the captured stderr."
        return int(pid)

    def close(self) -> None:
        self._socket.close()
        self._process.wait()


def _import_program(module: str) -> None:
    """Import no more than the program does, so that a missing import still fails a test."""
    if module == NODE:
        import_module("meshpacs.cli.node_imports").import_node()
        return
    runpy.run_module(module)
    worker = runpy.run_module(DECODER) if module == DECODER else vars(sys.modules[DECODER])
    codecs = worker["transfer_syntax"]
    if module != COMPRESSOR and codecs.installed():
        rendering = worker["RENDERING"] if module == DECODER and codecs.can_render() else ()
        for name in (*worker["LATE_IMPORTS"], *codecs.MODULES, *rendering):
            import_module(name)


def _spare_repeated_work() -> None:
    """Let forked nodes share compiled templates, and give them the fixture `quick_digests`."""
    from jinja2 import FileSystemBytecodeCache
    from nacl.pwhash import argon2id

    from meshpacs.web.page.view_base import TEMPLATES

    TEMPLATES.bytecode_cache = FileSystemBytecodeCache()
    argon2id.OPSLIMIT_INTERACTIVE = argon2id.OPSLIMIT_MIN
    argon2id.MEMLIMIT_INTERACTIVE = argon2id.MEMLIMIT_MIN


def _fork_on_request(channel: socket.socket) -> tuple[bytes, list[int]]:
    """Return a request and its streams in each forked process. The server never returns."""
    while True:
        request, streams, _, _ = socket.recv_fds(channel, MAX_REQUEST_BYTES, 3)
        if not request:
            sys.exit()
        if (parent := os.fork()) == 0:
            if (pid := os.fork()) == 0:
                return request, streams
            channel.send(b"%d" % pid)
            os._exit(0)
        os.waitpid(parent, 0)
        for stream in streams:
            os.close(stream)
        channel.send(b"adopted")


def _serve(module: str, descriptor: str) -> None:
    _import_program(module)
    if module == NODE:
        _spare_repeated_work()
    gc.freeze()
    with socket.socket(fileno=int(descriptor)) as channel:
        request, streams = _fork_on_request(channel)
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    # The old objects remember that the server's streams were seekable.
    sys.stdin, sys.stdout, sys.stderr = (
        os.fdopen(old.fileno(), old.mode, buffering, old.encoding, old.errors, closefd=False)
        for old, buffering in ((sys.stdin, -1), (sys.stdout, -1), (sys.stderr, 1))
    )
    sys.argv, environment, folder = json.loads(request)
    os.environ.clear()
    os.environ.update(environment)
    os.chdir(folder)
    runpy.run_module(module, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    _serve(*sys.argv[1:])
