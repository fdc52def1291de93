"""A decoder process that does what a damaged file might make a decoder do.

The data set is the instruction: `hang`, `crash`, `explode`, `exit`, `leave`, `open`, `print`,
`clock` or `refuse`. Any other data set is returned in capitals.
"""

import os
import signal
import socket
import sys
import time
from contextlib import suppress
from pathlib import Path

from meshpacs.common.errors import Reason, Refused
from meshpacs.dataset.uids import SYNTAX_KEYWORDS
from meshpacs.transcoding.transfer_syntax import CheckSize, decode
from meshpacs.transcoding.worker import serve


def follow(data: bytes, source: str, target: str, check: CheckSize) -> bytes:
    check(len(data))
    match data:
        case b"hang":
            time.sleep(3600)
        case b"crash":
            os.kill(os.getpid(), signal.SIGSEGV)
        case b"explode":
            # More than a decoder may have for so few pixels, and less than the machine has.
            return b"".join(bytes(64 * 1024 * 1024) for _ in range(64))
        case b"clock":
            data = str(signal.getitimer(signal.ITIMER_REAL)[0]).encode()
        case b"open":
            for opening in (lambda: Path(__file__).read_bytes(), socket.socket, os.pipe):
                with suppress(OSError):
                    opening()
                    data = b"opened"
        case b"leave":
            os.closerange(3, 256)  # as Python does a moment before it ends
            time.sleep(0.2)
            os._exit(5)
        case b"exit":
            os._exit(3)
        case b"print":
            os.write(1, b"Corrupt JPEG data: 7 extraneous bytes\n")
            print("and more of it", flush=True)
        case b"refuse":
            raise Refused(Reason.MALFORMED, "It is not what it says.")
        case _:
            pass
    return data.upper() + source.encode() + target.encode()


def decode_or_harm(data: bytes, source: str, target: str, check: CheckSize) -> bytes:
    """`harmful_decoder.py WORD SYNTAX`: decodes, but follows WORD for that transfer syntax."""
    word, keyword = sys.argv[1:]
    if source == SYNTAX_KEYWORDS[keyword]:
        return follow(word.encode(), source, target, check)
    return decode(data, source, target, check)


if __name__ == "__main__":
    if len(sys.argv) == 3:
        serve(decode_or_harm)
    elif sys.argv[1:] == ["lie"]:
        sys.stdin.buffer.read(1)
        sys.stdout.buffer.write(b"\1" + b"\xff" * 8)
        sys.stdout.flush()
        time.sleep(3600)
    else:
        serve(follow)
