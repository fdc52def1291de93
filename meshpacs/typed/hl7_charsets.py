"""Reads the name of a character set, as HL7 table 0211 has it or as people write it."""

import re

from meshpacs.common.errors import LocalFault

UTF_8 = "UNICODE UTF-8"

_CODECS = {
    **{f"8859{part}": f"iso8859-{part}" for part in (*range(2, 10), 15)},
    **{f"{name}{page}": f"cp{page}" for name in ("CP", "WINDOWS") for page in range(1250, 1259)},
    # Programs on Windows declare ISO 8859-1, and send its superset.
    **dict.fromkeys(("88591", "LATIN1", "IR100"), "cp1252"),
    **dict.fromkeys(("UNICODEUTF8", "UNICODE", "UTF8", "IR192"), "utf-8"),
    "ASCII": "ascii", "CP437": "cp437", "CP850": "cp850", "GB180302000": "gb18030",
    "KSX1001": "euc-kr", "BIG5": "big5",
}  # fmt: skip


def codec_of(charset: str) -> str:
    """The Python codec of a character set.

    Raises:
        LocalFault: it is not supported.
    """
    if codec := _CODECS.get(re.sub("^ISO|[ /_-]", "", charset.strip().upper())):
        return codec
    raise LocalFault(
        "The character set {charset!r} is not supported.", "Write it like 8859/1 or UNICODE UTF-8."
    ).format(charset=charset)
