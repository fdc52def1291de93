"""Compiles functions with numba, and provides the protocol's random numbers and latencies.

numba caches machine code until the function's own file changes. But a function that it calls, or a
constant, may come from another file. So the code is cached in a folder named by the digest of the
file and of all our files that it imports.
"""

import hashlib
import os
import re
import shutil
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path
from time import time
from typing import Any, ParamSpec, TypeVar

import numba
import numpy as np
from numba.core import config as numba_config
from platformdirs import user_cache_path

from meshpacs.mesh.protocol.prng import word
from meshpacs_sim.graphs.prng import mixed

config: Any = numba_config  # its attributes are created from environment variables

P = ParamSpec("P")
R = TypeVar("R")

Word = int | np.integer

CACHE_LIFETIME_S = 30 * 24 * 3600
"""Machine code that has not been used for this long is removed."""

_IMPORTS = re.compile(r"^\s*from (meshpacs[\w.]*) import(?=[\s(]+([\w\s,]+))", re.MULTILINE)
"""Matches `from meshpacs… import …`, the only form in which our code imports its own packages."""


def compiled(function: Callable[P, R]) -> Callable[P, R]:
    """Compile on first use, and cache the machine code for later processes.

    Fast-math is off, because a sum must not depend on the processor. Integer arithmetic wraps, as
    in C.
    """
    before = config.CACHE_DIR
    try:
        # numba reads this while it wraps a function, and at no other time.
        config.CACHE_DIR = str(_cache_folder(Path(function.__code__.co_filename)))
        return numba.njit(cache=True, nogil=True)(function)
    except RuntimeError:  # numba has found no folder that it can write
        return numba.njit(nogil=True)(function)
    finally:
        config.CACHE_DIR = before


@cache
def _cache_folder(source: Path) -> Path:
    """The folder for the machine code of this file."""
    folder = _cache_root() / source_digest(source)[:16]
    with suppress(OSError):  # it is new, or read-only
        os.utime(folder)
    return folder


@cache
def _cache_root() -> Path:
    """The parent of all cache folders. Old ones are removed."""
    root = Path(config.CACHE_DIR or user_cache_path("meshpacs") / "compiled")
    # NUMBA_CACHE_DIR also has the folders of other programs.
    for folder in root.glob("[0-9a-f]" * 16):
        if time() - folder.stat().st_mtime > CACHE_LIFETIME_S:
            shutil.rmtree(folder, ignore_errors=True)
    return root


def source_digest(source: Path) -> str:
    """SHA-256 of a file and all our files that it imports, directly or not."""
    reached = {source: source.read_bytes()}
    left = [source]
    while left:
        for path in _imported_files(reached[left.pop()].decode()):
            if path not in reached:
                reached[path] = path.read_bytes()
                left.append(path)
    hashes = sorted(hashlib.sha256(content).hexdigest() for content in reached.values())
    return hashlib.sha256("".join(hashes).encode()).hexdigest()


@cache
def _imported_files(text: str) -> tuple[Path, ...]:
    return tuple(_files(text))


def _files(text: str) -> Iterator[Path]:
    for package, names in _IMPORTS.findall(text):
        for name in (package, *(f"{package}.{name}" for name in re.findall(r"\w+", names))):
            top, *rest = name.split(".")
            if top not in sys.modules:  # imported for types alone
                continue
            path = Path(str(sys.modules[top].__file__)).parent.joinpath(*rest)
            for candidate in (path.with_suffix(".py"), path / "__init__.py"):
                if candidate.is_file():
                    yield candidate


# Random numbers, equal to those of `meshpacs.mesh.protocol.prng`.

_32 = np.uint64(32)
_LOW = np.uint64(0xFFFFFFFF)


mix: Callable[[Any], Any] = compiled(mixed)


@compiled
def draw(seed: Word, node: Word, purpose: Word, counter: Word) -> np.uint64:
    """64 random bits from four words, each taken modulo 2^64."""
    state = mix(np.uint64(seed)) ^ np.uint64(node)
    return np.uint64(mix(mix(mix(state) ^ np.uint64(purpose)) ^ np.uint64(counter)))


@compiled
def below(bits: np.uint64, bound: int) -> np.int64:
    """A number from 0 to bound - 1 from 64 random bits; `bound` up to 2^32.

    The upper half of the 96-bit product, equal to Python's `(bits * bound) >> 64`.
    """
    high, low = bits >> _32, bits & _LOW
    width = np.uint64(bound)
    return np.int64((high * width + ((low * width) >> _32)) >> _32)


# Latencies, equal to those of `meshpacs_sim.simulation.network.Latency`.

TABLE = 8
"""Number of latencies of one direction, which messages use in turn; as in `simulation.network`."""

_BASE = np.uint64(word(b"latency base"))
_JITTER = np.uint64(word(b"latency jitter"))
_ONE = np.uint64(1)


@compiled
def latency_us(
    seed: Word, src: Word, dst: Word, turn: Word, low_us: Word, high_us: Word, jitter_us: Word
) -> np.int64:
    """Latency of message number `turn` from `src` to `dst`, counted from 0."""
    place = (np.uint64(src) << _32) + np.uint64(dst)
    low, high = np.uint64(low_us), np.uint64(high_us)
    base = low + draw(seed, place, _BASE, 0) % (high - low + _ONE)
    shake = draw(seed, place, _JITTER, turn % TABLE) % (np.uint64(jitter_us) + _ONE)
    return np.int64(base + shake)
