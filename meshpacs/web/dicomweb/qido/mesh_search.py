"""Searches the archives of all members, the newest studies first.

Viewers begin with the newest studies of all patients. A clinic may have hundreds of thousands,
which would take seconds to sort. So only those since a recent date are searched at first, and the
others when somebody asks for further pages.
"""

from meshpacs.common.errors import Unavailable
from meshpacs.common.ids import SECOND
from meshpacs.common.limits import MAX_WEB_MATCHES, MAX_WEB_OFFSET
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import STUDY_INSTANCE_UID, Level, first_text
from meshpacs.dicom.scp.c_find import FIND_WAIT_S, NEARLINE, ONLINE, own_archive_failed, with_issuer
from meshpacs.node.patients.person import Person
from meshpacs.query.matching import universal
from meshpacs.web.dicomweb.qido import parameters
from meshpacs.web.dicomweb.qido.page_cache import SearchAnswer, pack_match, unpack_match
from meshpacs.web.dicomweb.served import Served

NEWEST_STUDIES = 500
"""Studies of this clinic that are searched at first: five pages of OHIF."""


async def search_newest(
    node: Served, asked: parameters.SearchRequest, person: Person | None
) -> SearchAnswer:
    """Search only the newest studies, if these are enough, or else all.

    Raises:
        Unavailable: this node's archive could not be searched.
    """
    keys = dict(asked.query.keys)
    of_all_patients = person is None and all(map(universal, keys.values()))
    if asked.query.level is Level.STUDY and of_all_patients and asked.limit < NEWEST_STUDIES:
        since = await node.date_of_newest(NEWEST_STUDIES)
        if since:
            keys[parameters.STUDY_DATE] = (f"{since}-",)
            query = replace(asked.query, keys=tuple(sorted(keys.items())))
            answer = await search_all(node, replace(asked, query=query), None)
            if len(answer.matches) >= asked.limit:
                return replace(answer, has_older=True)
    return await search_all(node, asked, person)


def continued(newest: SearchAnswer, answer: SearchAnswer) -> SearchAnswer:
    """Merge the answer of a full search into the earlier answer that had only the newest studies.

    The newest studies stay first and in their order, and all other matches follow.
    """

    def uid(match: bytes) -> str:
        return first_text(unpack_match(match)[0], STUDY_INSTANCE_UID)

    known = set(map(uid, newest.matches))
    others = [match for match in answer.matches if uid(match) not in known]
    matches = [*newest.matches, *others]
    return SearchAnswer(matches, answer.total - len(answer.matches) + len(matches), answer.missing)


async def search_all(
    node: Served, asked: parameters.SearchRequest, person: Person | None
) -> SearchAnswer:
    """Search the archives of all members, only for studies of `person` if one is given.

    Raises:
        Unavailable: this node's archive could not be searched.
    """
    found: list[tuple[str, bytes]] = []
    """Each match with its `order_key`."""
    total, missing, own = 0, "", node.node
    most = MAX_WEB_OFFSET + MAX_WEB_MATCHES
    query = asked.query if person is None else person.narrowed(asked.query)
    if query is None:
        return SearchAnswer([], 0, "")
    async with node.finder.find_pages(
        query, None, local_only=node.is_only_member, budget_us=FIND_WAIT_S * SECOND
    ) as pages:
        while (page := await pages.next()) is not None:
            if own_archive_failed(page, own):
                # An error and not a warning, as few clients show the header `Warning`.
                raise Unavailable(
                    "This node could not search its own archive.",
                    "Search again. If that fails, `meshpacs status` on the node says why.",
                )
            matches = [m for m in page.matches if person is None or person.has(m)]
            if asked.selects is not None:
                matches = [m for m in matches if asked.selects(m.record)]
            total += len(matches)
            missing = parameters.missing_answers(page)
            for match in matches:
                local = own in match.holders
                online = local and own not in match.partial
                record = with_issuer(match, page, own)
                packed = pack_match(record, ONLINE if online else NEARLINE)
                found.append((parameters.order_key(record), packed))
            if len(found) > most + MAX_WEB_MATCHES:  # the others cannot be requested
                found = sorted(found)[:most]
    return SearchAnswer([match for _, match in sorted(found)[:most]], total, missing)
