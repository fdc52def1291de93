"""Cached machine code is never outdated; compiled random numbers are those of the protocol."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshpacs.mesh.protocol import prng
from meshpacs_sim.kernel import compiler
from meshpacs_sim.simulation import network

pytestmark = pytest.mark.expensive

CODE = "from meshpacs_sim.kernel import two; print(two.double(20))"


def run_process(packages: Path, kept: Path) -> str:
    """Output of a new process that runs `CODE` with the packages in this folder."""
    environment = {
        **os.environ, "PYTHONPATH": str(packages), "NUMBA_CACHE_DIR": str(kept),
        "PYTHONDONTWRITEBYTECODE": "1",
    }  # fmt: skip
    done = subprocess.run(
        [sys.executable, "-c", CODE], env=environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def test_a_changed_constant_in_another_file_compiles_a_function_again(
    tmp_path: Path,
) -> None:
    here = Path(__file__).parents[3] / "sim" / "meshpacs_sim" / "kernel" / "compiler.py"
    kernel = tmp_path / "packages" / "meshpacs_sim" / "kernel"
    kernel.mkdir(parents=True)
    for folder in (kernel.parent, kernel):
        (folder / "__init__.py").touch()
    (kernel / "compiler.py").write_bytes(here.read_bytes())
    (kernel.parent / "graphs").mkdir()
    (kernel.parent / "graphs/prng.py").write_bytes(
        (here.parents[1] / "graphs/prng.py").read_bytes()
    )
    (kernel / "one.py").write_text("FACTOR = 2\n")
    (kernel / "two.py").write_text(
        "from meshpacs_sim.kernel.compiler import compiled\n"
        "from meshpacs_sim.kernel.one import (\n    FACTOR,\n)\n\n"
        "@compiled\ndef double(number):\n    return FACTOR * number\n"
    )
    packages, kept = tmp_path / "packages", tmp_path / "kept"
    assert run_process(packages, kept) == "40"
    compiled = set(kept.iterdir())
    assert run_process(packages, kept) == "40"
    assert set(kept.iterdir()) == compiled
    (kernel / "one.py").write_text("FACTOR = 3\n")
    assert run_process(packages, kept) == "60"


def test_machine_code_unused_for_a_month_is_removed(tmp_path: Path) -> None:
    old, young, foreign = tmp_path / ("0a" * 8), tmp_path / ("1b" * 8), tmp_path / "not ours"
    for folder in (old, young, foreign):
        folder.mkdir()
    os.utime(foreign, (0, 0))
    os.utime(old, (0, 0))
    ask = "from meshpacs_sim.kernel import floods"
    environment = {**os.environ, "NUMBA_CACHE_DIR": str(tmp_path)}
    environment["PYTHONPATH"] = os.pathsep.join(path for path in sys.path if path)
    subprocess.run([sys.executable, "-c", ask], env=environment, check=True)
    assert young.exists()
    assert foreign.exists()
    assert not old.exists()


WORDS = st.integers(0, (1 << 64) - 1)


@given(WORDS, WORDS, WORDS, WORDS, st.integers(1, 1 << 32))
def test_compiled_draws_equal_those_of_the_protocol(
    seed: int, node: int, purpose: int, counter: int, bound: int
) -> None:
    bits = prng.draw(seed, node, purpose, counter)
    words = [np.uint64(each) for each in (seed, node, purpose, counter)]
    assert int(compiler.draw(*words)) == bits
    assert int(compiler.below(np.uint64(bits), bound)) == (bits * bound) >> 64


def test_compiled_latencies_are_those_of_the_simulated_network() -> None:
    assert compiler.TABLE == network.TABLE_LENGTH
    table = network.Latency(700, 90_000, 5_000).table(3, 4, 5)
    found = [compiler.latency_us(3, 4, 5, turn, 700, 90_000, 5_000) for turn in range(16)]
    assert found == [*table, *table]


def test_functions_are_compiled_on_a_read_only_file_system(monkeypatch) -> None:
    def refuse(*_, **__):
        raise PermissionError

    with monkeypatch.context() as read_only:
        read_only.setattr(os, "utime", refuse)
        read_only.setattr(tempfile, "TemporaryFile", refuse)
        double = compiler.compiled(lambda number: 2 * number)
    assert double(21) == 42
