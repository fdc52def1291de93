"""Searches for studies, and reads their files from the node."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import IO

from meshpacs.admin_client.transport import FIND_S, Client, Json
from meshpacs.common.errors import Unavailable
from meshpacs.common.limits import MAX_ROWS_PER_HOLDER

BLOCK_BYTES = 64 * 1024
"""Bytes of a tar file that are read at once. `tarfile` copies the rest of a block at each read."""


def all_matches(client: Client, body: Json) -> Json:
    """Search without the limit on rows."""
    pages: list[Json] = []
    found = client.follow("/v1/find", body | {"whole": True}, pages.append, answer_s=FIND_S)
    matches = [match for page in pages for match in page["matches"]]
    return found | {"matches": sorted(matches, key=_reading_order)}


def first_matches(client: Client, body: Json, limit: int) -> Json:
    """Search for at most `limit` matches. The answer has `is_cut` if there are more."""
    rows = min(limit + 1, MAX_ROWS_PER_HOLDER)
    found = client.follow("/v1/find", body | {"limit": rows}, answer_s=FIND_S)
    # Too few are left if the limit is above a clinic's, or if the node has left out strangers.
    if found["truncated"] and len(found["matches"]) <= limit:
        found = all_matches(client, body)
    matches = sorted(found["matches"], key=_reading_order)
    return found | {"matches": matches[:limit], "is_cut": len(matches) > limit}


def _reading_order(match: Json) -> tuple[str, ...]:
    keywords = ("PatientName", "PatientID", "StudyDate", "StudyTime", "StudyInstanceUID")
    return tuple(str(match["attributes"].get(keyword, "")).casefold() for keyword in keywords)


@contextmanager
def study_files(
    client: Client, study_uid: str, **options: str | bool
) -> Iterator[Iterator[tuple[str, IO[bytes]]]]:
    """Read the name and content of each file that the node has of a study.

    `options` are the other keys of `/v1/export`.

    Raises (even while the files are read in the context):
        Unavailable: the node stopped before the end.
    """
    import tarfile

    def contents(files: tarfile.TarFile) -> Iterator[tuple[str, IO[bytes]]]:
        for member in files:
            content = files.extractfile(member)
            assert content is not None, "the node sends only files"
            yield member.name, content

    try:
        with (
            client.file("/v1/export", {"study_uid": study_uid, **options}) as packed,
            tarfile.open(fileobj=packed, mode="r|", bufsize=BLOCK_BYTES) as files,
        ):
            yield contents(files)
    except (tarfile.TarError, ConnectionError) as error:
        raise Unavailable(
            "The node stopped before it had sent all files of the study.",
            "`meshpacs status` may say why. Then fetch it again.",
        ) from error
