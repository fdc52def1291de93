"""Runs a Python program that uses `tarfile`'s extraction filters, which Debian 12's Python lacks.

Usage: python .ci/with_tar_filters.py PROGRAM [ARGUMENT...]
"""

import runpy
import sys
import tarfile
from importlib import import_module
from pathlib import Path

if __name__ == "__main__":
    if not hasattr(tarfile, "data_filter"):  # before Python 3.11.4
        sys.modules["tarfile"] = import_module("backports.zstd.tarfile")
    del sys.argv[0]
    program = Path(sys.argv[0]).resolve()
    sys.path[0] = str(program.parent)
    runpy.run_path(str(program), run_name="__main__")
