"""Runs a command, and records all that the node decrypts: `recording_node.py FILE ARGUMENTS`."""

import runpy
import sys
from pathlib import Path

from meshpacs.mesh.membership.authentication import RosterCrypto
from meshpacs.mesh.transport import link


def main():
    decode, unseal = link.decode, RosterCrypto.unseal
    with Path(sys.argv.pop(1)).open("a", buffering=1) as file:

        def recorded(kind, plain):
            file.write(f"{kind} {bytes(plain or b'').hex()}\n")
            return plain

        link.decode = lambda payload: decode(recorded("message", payload))
        RosterCrypto.unseal = lambda *arguments: recorded("answer", unseal(*arguments))
        runpy.run_module("meshpacs.cli", run_name="__main__")


if __name__ == "__main__":
    main()
