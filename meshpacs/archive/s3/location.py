"""`Location`: the value of `archive.s3`, checked."""

import re
from typing import Self

from meshpacs.common.errors import LocalFault
from meshpacs.common.phrases import phrase
from meshpacs.common.structs import Frozen

EXAMPLES = phrase("https://s3.example.org/BUCKET, or s3://BUCKET for AWS")

_URL = re.compile(
    r"(?:s3://|(?P<endpoint>https?://(?:[\w.-]+|\[[0-9a-fA-F:]+\])(?::(?P<port>\d{1,5}))?)/)"
    r"(?P<bucket>\w[\w.-]{1,254})(?P<folder>(?:/\w[\w.-]{0,63}){0,8})/?",
    re.ASCII,
)


class Location(Frozen):
    """A folder in a bucket."""

    endpoint: str
    """The endpoint's URL; empty for AWS."""
    bucket: str
    prefix: str
    """The folder in the bucket: empty, or ending with a slash."""

    @classmethod
    def parse(cls, url: str) -> Self:
        """Read an address. The error does not repeat it, as it may contain a secret.

        Raises:
            LocalFault: it is no such address.
        """
        if (found := _URL.fullmatch(url)) and int(found["port"] or 1) < 65536:
            return cls(found["endpoint"] or "", found["bucket"], f"{found['folder']}/"[1:])
        raise LocalFault(
            "archive.s3 is not the address of a bucket.",
            "Write {examples}; a folder may follow, but no credentials.",
        ).format(examples=EXAMPLES)
