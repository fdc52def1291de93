"""The least work of an archive before it acknowledges a file: the physical limit of this host.

It hashes the file with SHA-256, writes it, syncs it and its folder, and commits a row to SQLite.
It neither parses nor encrypts.
"""

import hashlib
import os
import socket
import sqlite3
import tempfile
import threading
from collections.abc import Generator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

from meshpacs.common.disk import sync_folder

BARE = "bare archive"

THREADS = 4
"""For work that the node also does in several threads."""


def store_bare(files: Sequence[Path], parent: Path, *, threads: int, by_socket: bool) -> None:
    """Store files of different contents in a new folder within `parent`.

    With `by_socket`, each thread has a sender, which waits for the acknowledgement of each file.
    """
    folder = Path(tempfile.mkdtemp(prefix="bare-", dir=parent))
    con = sqlite3.connect(folder / "index", isolation_level=None, check_same_thread=False)
    lock = threading.Lock()

    def store(share: Sequence[Path]) -> None:
        with closing(_receive(share) if by_socket else _read(share)) as contents:
            for content in contents:
                name = hashlib.sha256(content).hexdigest()
                with (folder / name).open("xb", buffering=0) as out:
                    out.write(content)
                    os.fsync(out.fileno())
                sync_folder(folder)
                with lock:
                    con.execute("INSERT INTO files VALUES (?, ?)", (name, len(content)))

    with closing(con), ThreadPoolExecutor(threads) as pool:
        con.execute("PRAGMA journal_mode = WAL")
        con.execute("PRAGMA synchronous = FULL")
        con.execute("CREATE TABLE files (name TEXT PRIMARY KEY, size INTEGER)")
        list(pool.map(store, (files[first::threads] for first in range(threads))))


def _read(files: Sequence[Path]) -> Generator[bytes]:
    return (path.read_bytes() for path in files)


def _receive(files: Sequence[Path]) -> Generator[bytes]:
    """The contents, by TCP on loopback. Asking for the next one acknowledges the last."""
    with socket.create_server(("127.0.0.1", 0)) as server, ThreadPoolExecutor(1) as pool:
        sending = pool.submit(_send, files, socket.create_connection(server.getsockname()))
        with server.accept()[0] as connection, connection.makefile("rb") as stream:
            while size := stream.read(8):
                yield stream.read(int.from_bytes(size))
                connection.sendall(b"!")
        sending.result()


def _send(files: Sequence[Path], connection: socket.socket) -> None:
    with connection:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for content in _read(files):
            connection.sendall(len(content).to_bytes(8))
            connection.sendall(content)
            connection.recv(1)
