"""QIDO-RS: searches the archives of all members (PS3.18 10.6)."""

from bisect import bisect_right
from collections.abc import AsyncIterator, Sequence
from functools import partial
from hashlib import sha256

import msgspec
import trio
from starlette.requests import Request
from starlette.responses import Response, StreamingResponse

from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import UNIQUE_KEYS, Level
from meshpacs.features.whole_node import WholeNode
from meshpacs.node.patients.person import Person
from meshpacs.query.order import order_key
from meshpacs.web.admin_json import until_disconnect
from meshpacs.web.callers import CALLER
from meshpacs.web.dicomweb.http import data_sets, responses
from meshpacs.web.dicomweb.patient_root import person_in
from meshpacs.web.dicomweb.qido.mesh_search import search_up_to
from meshpacs.web.dicomweb.qido.page_cache import Bookmark, PageCache, SearchAnswer, unpack_match
from meshpacs.web.dicomweb.qido.parameters import SearchRequest, read_search, write_match
from meshpacs.web.dicomweb.served import Served

MATCHES_PER_WRITE = 100
"""Matches written without a pause, which takes about 5 ms."""

PATH_LEVELS = {"study": Level.STUDY, "series": Level.SERIES, "instance": Level.IMAGE}
"""The levels of the UIDs in a path."""


async def search(level: Level, node: Served, request: Request) -> Response:
    """Answer a search for studies, series or instances."""
    writer = data_sets.data_set_writer(request)
    if writer is None:
        return responses.not_acceptable(data_sets.ACCEPT_A_MODEL)
    path = {
        UNIQUE_KEYS[of]: request.path_params[name]
        for name, of in PATH_LEVELS.items()
        if name in request.path_params
    }
    asked = read_search(level, path, request.query_params.multi_items())
    id_search = None
    # A collection has only pseudonyms, and a patient's root has its own filter.
    if isinstance(node, WholeNode) and person_in(request) is None:
        id_search = await node.id_searches.by_keys(asked.query, asked.selector.has)
        asked = replace(asked, query=id_search.query, selector=id_search)
    answer = await _find_page(node, request, asked)
    if answer is None:
        return Response(status_code=503)  # the client has left, so nobody reads this
    if id_search and not answer.total and answer.after is None:
        await id_search.check_empty_result()
    warnings = []
    remaining = answer.total - asked.offset - len(answer.matches)
    if answer.after is not None:
        warnings.append("There are additional results that can be requested.")
    elif remaining > 0:  # the wording of PS3.18
        warnings.append(f"There are {remaining} additional results that can be requested.")
    headers = responses.NO_STORE | responses.warning_header(*warnings, answer.missing)
    if not answer.matches and isinstance(writer, data_sets.XmlParts):
        return Response(None, 204, headers)  # there is no body without parts
    body = _write_matches(writer, asked, answer.matches, responses.root_address(request))
    if len(answer.matches) <= MATCHES_PER_WRITE:  # in one piece, which is faster
        return Response(
            b"".join([piece async for piece in body]), 200, headers, writer.content_type
        )
    return StreamingResponse(body, 200, headers, writer.content_type)


async def _find_page(node: Served, request: Request, asked: SearchRequest) -> SearchAnswer | None:
    """The requested page of matches; None if the client has disconnected.

    Pages after the first come from the cached answer, if it has them.
    """
    kept: PageCache = request.app.state.kept_searches
    key = _search_key(request)
    mark = kept.use_bookmark(key, asked.offset)
    first = mark.index if mark else asked.offset
    continues = _is_in_kept_answer(kept, key, mark) if mark else asked.offset > 0
    page = kept.page(key, first, first + asked.limit) if continues else None
    if page is None:
        revision = kept.revision()
        known = kept.newest(key) if continues else None
        follows = mark.last if mark and known is None else ""
        work = partial(
            _search, node, replace(asked, offset=first), person_in(request), known, follows
        )
        # For the series of one study, watching the client would cost more than it saves.
        is_quick = asked.query.level is Level.SERIES and "study" in request.path_params
        found = await (work() if is_quick else until_disconnect(request.receive, work))
        if found is None:
            return None
        answer, first = found
        if answer.total > first + asked.limit or answer.after is not None:
            await kept.keep(key, answer, revision)
        page = replace(answer, matches=answer.matches[first : first + asked.limit])
    count = len(page.matches)
    if count and (page.total > first + count or page.after is not None):
        mark = Bookmark(first + count, _order_key(page.matches[-1]))
        kept.add_bookmark(key, asked.offset + count, mark)
    elif asked.limit:  # some clients go on until they get an empty page
        for offset in (asked.offset + count, asked.offset + asked.limit):
            kept.remove_used_bookmark(key, offset)
    return replace(page, total=page.total + asked.offset - first)


def _is_in_kept_answer(kept: PageCache, key: bytes, mark: Bookmark) -> bool:
    """Whether a bookmark fits the cached answer, which another tab may have replaced."""
    before = kept.page(key, mark.index - 1, mark.index)
    return before is not None and list(map(_order_key, before.matches)) == [mark.last]


def _search_key(request: Request) -> bytes:
    """Identifies a client's search across its pages. A digest, since it outlasts erasures."""
    options = sorted(
        (name, value)
        for name, value in request.query_params.multi_items()
        if name.lower() not in ("limit", "offset")
    )
    # Two users of one API client, on two hosts, may page through the same list at once.
    client = request.scope[CALLER].name, request.client and request.client.host
    return sha256(ascii((client, request.url.path, options)).encode()).digest()


async def _search(
    node: Served,
    asked: SearchRequest,
    person: Person | None,
    known: SearchAnswer | None,
    follows: str,
) -> tuple[SearchAnswer, int]:
    """An answer that has the requested page, and the page's place in it.

    If the page `follows` an `order_key`, its offset is ignored: earlier matches may have gone.
    """
    while True:
        known = await search_up_to(node, asked, person, known)
        if not follows:
            return known, asked.offset
        asked = replace(asked, offset=bisect_right(known.matches, follows, key=_order_key))
        if known.after is None or asked.offset + asked.limit <= len(known.matches):
            return known, asked.offset


def _order_key(match: bytes) -> str:
    return order_key(unpack_match(match)[0])


async def _write_matches(
    writer: data_sets.DataSetWriter, asked: SearchRequest, matches: Sequence[bytes], root: str
) -> AsyncIterator[bytes]:
    for start in range(0, len(matches), MATCHES_PER_WRITE):
        if start:
            await trio.lowlevel.checkpoint()
        yield b"".join(
            writer.write(msgspec.json.encode(write_match(asked, *unpack_match(match), root=root)))
            for match in matches[start : start + MATCHES_PER_WRITE]
        )
    yield writer.end()
