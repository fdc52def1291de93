"""Gives the compatibility samples `tarfile`'s extraction filters, which Debian 12's Python lacks.

Python imports this file at its start if the folder is in PYTHONPATH. Only `python FILE.py` gets the
filters, so the commands of meshpacs run as they do for users.
"""

import sys

if sys.version_info < (3, 11, 4) and sys.argv[0].endswith(".py"):
    from backports.zstd import tarfile

    sys.modules["tarfile"] = tarfile
