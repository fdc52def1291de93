"""The view "Studies": searches all clinics, and lists the studies as they arrive."""

from collections.abc import Mapping
from functools import cached_property
from typing import Any
from urllib.parse import quote, urlencode

import msgspec
import trio
from cachetools import LRUCache
from starlette.requests import Request
from starlette.responses import Response
from starlette.types import ASGIApp

from meshpacs.common.acting_user import acting_user
from meshpacs.common.errors import LocalFault, MeshError, Unavailable
from meshpacs.common.ids import NodeId, short
from meshpacs.common.limits import MAX_VALUE_CHARACTERS
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import STUDY_INSTANCE_UID, Level
from meshpacs.dicom.scp.study_sender import Destination, read_destinations
from meshpacs.features.prefetch.kept_searches import can_be_kept
from meshpacs.features.reports.needs import NeedMark
from meshpacs.features.reports.report_states import ReportStates
from meshpacs.features.reports.views import ReportState
from meshpacs.node.core.routes import SendEvents
from meshpacs.node.local_ids.id_search import Listed
from meshpacs.node.local_ids.person_search import PersonSearch, PersonSearches
from meshpacs.node.outgoing.gate import LinkVisitor
from meshpacs.node.ownership.own_study_search import OwnStudySearch
from meshpacs.node.patients.person import study_uid_of
from meshpacs.node.search.sorted_page import FoundStudies
from meshpacs.node.search.study_search import search_all_clinics, search_own_archive
from meshpacs.query.order import COLUMNS, position_of
from meshpacs.query.query import MemberAnswer, Position, Query, ReaderLimits, Status
from meshpacs.query.shortfalls import Reason, shortfalls_of
from meshpacs.typed.modalities import MODALITIES
from meshpacs.web.admin_json import EventStream
from meshpacs.web.page.forms import invalid_form, read_form
from meshpacs.web.page.studies.study_filters import (
    PERIODS,
    X_RAY,
    Filters,
    Search,
    keep_filters,
    kept_filters,
    search_in,
)
from meshpacs.web.page.study_rows import study_row
from meshpacs.web.page.texts import Texts
from meshpacs.web.page.view_base import (
    Effect,
    Unsearched,
    Views,
    caller_of,
    done,
    get,
    json_error,
    post,
    redirect,
    session_of,
    texts_of,
    unsearched_in,
)
from meshpacs.web.page.viewer.images import check_uid
from meshpacs.web.users import UserRole, signer_name

REFRESH_S = 10
"""Minimum seconds between two searches of an open list.

A large mesh waits one second for every two members.
"""

NEXT_PAGES = 5
"""Pages of a list in which the next unread study is sought."""

LAST_LIST = "last"
"""The name under which a session keeps its last search. Views without a list link to it."""

OWN_STUDIES = Search(filters=Filters(here=True, ours=True))
"""The reading list of a study that was not opened from a list."""

FORGOTTEN = 410
"""The HTTP status for a forgotten search, after which `studies.js` posts that search again."""

HOLDERS_ANSWERS = "holders"
"""The name under which a session keeps the answers about deleted studies, for *Ours*."""

KEPT_ANSWERS = 16

MARKED_TOGETHER = 500
"""Studies that are marked with one commit."""


class Studies(Views):
    @cached_property
    def _listed_modalities(self) -> set[str]:
        """The DICOM modalities that have appeared in study lists since the node started.

        This includes the modalities of studies at other clinics.
        """
        return set()

    @cached_property
    def _last_filters(self) -> dict[str, Filters]:
        """Each user's last filters. Unlike the search text, they outlast the user's session."""
        return {}

    def _last_search(self, request: Request) -> Search:
        """The user's last search; after a new sign-in, what is left of it."""
        filters = self._last_filters.get(caller_of(request).name, Filters())
        return _kept_search(request, LAST_LIST) or Search(filters=filters)

    def _note_last(self, request: Request, search: Search) -> None:
        caller = caller_of(request)
        if caller.session:
            caller.session.keep(search, LAST_LIST)
            self._last_filters[caller.name] = search.filters

    def _addressed_search(self, request: Request) -> Search | None:
        """The search that the address names, else all studies; None if it is forgotten."""
        name = request.query_params.get("search", "")
        if name == LAST_LIST:
            return self._last_search(request)
        return _kept_search(request, name) if name else Search()

    @post("/studies", effect=Effect.READS)
    async def search(self, request: Request) -> Response:
        """Remember the search, and show the studies. An open list only takes the new address."""
        search = search_in(await read_form(request))
        self._note_last(request, search)
        return _show(request, search)

    @post("/studies/page", effect=Effect.READS)
    async def turn_page(self, request: Request) -> Response:
        """Show the page `after` a position, or go `back` to the page with a given number."""
        search = _known_search(request)
        form = await read_form(request)
        try:
            if "back" in form:
                return _show(request, replace(search, pages=search.pages[: int(form["back"]) - 1]))
            after = msgspec.json.decode(form.get("after", ""), type=Position)
        except (ValueError, msgspec.DecodeError) as error:
            raise invalid_form() from error
        key, uid = (text[:MAX_VALUE_CHARACTERS] for text in after)
        return _show(request, replace(search, pages=(*search.pages, (key, uid))))

    @post("/studies/strangers", effect=Effect.READS)
    async def switch_to_strangers(self, request: Request) -> Response:
        """List the strangers who have the Patient ID of a search, or `back` its patient again."""
        lists_strangers = "back" not in await read_form(request)
        search = replace(_known_search(request), pages=(), lists_strangers=lists_strangers)
        return _show(request, search)

    @post("/studies/filters")
    async def use_filters(self, request: Request) -> Response:
        """`keep` the filters of the search under a name, or `use` or `remove` saved filters."""
        form = await read_form(request)
        saved = await self._kept_filters(request)
        if "use" in form:
            if form["use"] not in saved:
                raise LocalFault("This filter has been removed.", "Choose another one.")
            return _show(request, Search(filters=saved[form["use"]]))
        search = _known_search(request)
        if "keep" in form:
            name, filters, result = form["keep"], search.filters, "studies.filter_kept"
        else:
            name, filters, result = form.get("remove", ""), None, "studies.filter_removed"
            form.check(saved.get(name))
        file = self._node.context.home.filters_file
        await trio.to_thread.run_sync(keep_filters, file, caller_of(request).name, name, filters)
        return done(request, _path(request, search), result, name=name)

    @post("/studies/marks", UserRole.STAFF)
    async def mark(self, request: Request) -> Response:
        """Give a `mark` to each `study`, or to `all` own studies of the search."""
        signer_name(self._user(request))
        search = _known_search(request)
        form = await read_form(request)
        try:
            mark = NeedMark(form.get("mark", ""))
            seen = int(form.get("seen", "")[:18])
        except ValueError as error:
            raise invalid_form() from error
        picked = set(map(check_uid, form.getlist("study")))
        uids = sorted(await self._own_studies(request, search) if "all" in form else picked)
        changed = 0
        for at in range(0, len(uids), MARKED_TOGETHER):
            some = uids[at : at + MARKED_TOGETHER]
            changed += await self._node.reports.needs.mark(some, mark, seen)
        path, result = _path(request, search), f"studies.marked_{mark}"
        if skipped := len(uids) - changed:
            marked = texts_of(request)(result, n=changed)
            return done(request, path, "studies.not_marked", marked=marked, n=skipped)
        return done(request, path, result, n=changed)

    async def _prepared(self, search: Search, states: ReportStates, *, ours: bool) -> PersonSearch:
        listed = Listed.STRANGERS if search.lists_strangers else Listed.PATIENT
        typed = states.narrowed(search.read(), ours=ours)
        node = self._node
        searches = PersonSearches(node.id_searches, node.patients, node.local_patients, node.naming)
        return await searches.by_text(typed, listed)

    async def _ours(
        self, request: Request, typed: PersonSearch, *, anew: bool = False
    ) -> OwnStudySearch:
        """The search for *Ours*. Only loading the view asks the same holders `anew`."""
        node = self._node
        session = caller_of(request).session
        kept = session.kept(HOLDERS_ANSWERS) if session and not anew else None
        answers = kept if isinstance(kept, LRUCache) else LRUCache(KEPT_ANSWERS)
        if session:
            session.keep(answers, HOLDERS_ANSWERS)
        deleted = await node.copies.deleted_studies()
        return OwnStudySearch(
            node.finder, typed, deleted, node.note_exchange.store.table.revision, answers
        )

    async def _own_studies(self, request: Request, search: Search) -> set[str]:
        """The UIDs of this clinic's studies on all pages of a list."""
        states = await ReportStates.read(self._node, self._node.reports, search.filters.report)
        typed = await self._prepared(search, states, ours=True)
        ours = await self._ours(request, typed)
        uids = set[str]()
        order = replace(search.order, after=None, count=MARKED_TOGETHER)
        while True:
            found = await ours.page(order)
            listed, _ = await states.filtered(found)  # holders do not filter deleted studies
            uids.update(map(study_uid_of, listed.matches))
            if found.next is None:
                break
            order = replace(order, after=found.next)
        return uids - states.unlisted_drafts

    @post("/studies/emergency", effect=Effect.ADDS)
    async def open_restricted(self, request: Request) -> Response:
        """Open restricted studies of the patient who was searched, and list them."""
        search = _known_search(request)
        reason = (await read_form(request)).get("reason", "")
        opened = await self._node.emergencies.declare(search.read().queries, reason)
        if opened.unclear and not opened.studies:
            raise LocalFault(
                "A clinic has opened nothing, because the search does not name one patient.",
                "Search by family name, given name and birth date. For an unidentified patient, "
                "ask that clinic to send the study.",
            )
        if opened.silent and not opened.studies:
            raise Unavailable(
                "No restricted study was opened, and there is no answer from {clinics}.",
                "Try again, or telephone the clinic.",
            ).format(clinics=", ".join(opened.silent))
        result = "studies.emergency_opened" if opened.studies else "studies.emergency_none"
        return done(request, _path(request, search), result, n=opened.studies)

    @post("/studies/kept", effect=Effect.ADDS)
    async def keep_search(self, request: Request) -> Response:
        """Have the node fetch the studies of a search when they can be reached."""
        kept = await self._node.kept_searches.keep((await read_form(request)).get("text", ""))
        return done(request, _path(request, Search(kept.text)), "kept.kept")

    @post("/studies/kept/remove")
    async def remove_search(self, request: Request) -> Response:
        form = await read_form(request)
        search, user = form.get("search", ""), caller_of(request).name
        form.check(any(view.id == search for view in self._node.kept_searches.views(user)))
        await self._node.kept_searches.remove(search, user)
        return done(request, "/studies", "kept.removed")

    @get("/studies/kept")
    async def kept_searches(self, request: Request) -> Response:
        """The user's kept searches, a part of the view that refreshes itself."""
        views = self._node.kept_searches.views(caller_of(request).name)
        return self._writer.page(request, "kept_searches.html", kept_searches=views)

    @get("/studies")
    async def show(self, request: Request) -> Response:
        """The search field, and the studies of this clinic. The others follow by `found`."""
        addressed = self._addressed_search(request)
        search = addressed or Search()
        node = self._node
        caller = caller_of(request)
        found = FoundStudies(())
        fault = search.fault if addressed else _expired()
        _, seen = node.context.archive.transactions
        user = self._user(request)
        states = await ReportStates.read(node, node.reports, search.filters.report)
        strangers = 0
        lacks_own_study = False
        is_over = search.filters.here
        if fault is None:
            typed = await self._prepared(search, states, ours=search.filters.ours)
            found = await search_own_archive(node.finder, typed, search.order)
            if search.filters.ours:
                is_over = not await (await self._ours(request, typed, anew=True)).needs_members()
            strangers = len(typed.strangers)
            lacks_own_study = await typed.by_id.lacks_own_study()
        if addressed:
            self._note_last(request, search)
        reading_list = _reading_list(request, search) if caller.session else ""
        usual = sorted(await node.finder.modalities() | self._listed_modalities)
        others = {*MODALITIES, search.filters.modality} - {*usual, X_RAY, ""}
        return self._writer.page(
            request,
            "studies.html",
            status=200 if addressed else FORGOTTEN,
            periods=("any", *reversed(PERIODS)),
            modalities=([X_RAY, *usual], sorted(others)),
            columns=COLUMNS,
            fault=fault,
            drafts=len(states.unlisted_drafts),
            seen=seen,
            marks=list(NeedMark) if user and user.may_report else [],
            unsearched=unsearched_in(request),
            kept_filters=await self._kept_filters(request),
            kept_searches=node.kept_searches.views(caller.name),
            can_keep=search.filters != Filters(),
            kept=reading_list.partition(".")[0],
            reading_list=reading_list,
            aes=await self._destinations(request),
            refresh_s=max(REFRESH_S, node.member_count() // 2),
            needs_names=node.naming.is_needed,
            has_issuer=bool(node.patients.own_issuer),
            strangers=strangers,
            lacks_own_study=lacks_own_study,
            **await self._listed(texts_of(request), search, found, states, over=is_over),
        )

    @get("/studies/found")
    async def found(self, request: Request) -> ASGIApp:
        """Stream the current page of the list. Each event has the whole page, as HTML."""
        search = self._addressed_search(request)
        if search is None:
            return json_error(request, _expired(), FORGOTTEN)
        kept = request.query_params.get("search", "")
        finder = self._node.finder

        async def work(send: SendEvents) -> None:
            _, seen = self._node.context.archive.transactions
            states = await ReportStates.read(self._node, self._node.reports, search.filters.report)
            typed = await self._prepared(search, states, ours=search.filters.ours)
            restricted = await self._node.gate.withheld(LinkVisitor())

            async def show(found: FoundStudies) -> None:
                if not search.filters.ours:
                    found = await states.confirmed(found, restricted)
                listed = await self._listed(
                    texts_of(request), search, found, states, over=found.ended
                )
                listed |= {"strangers": len(typed.strangers), "kept": kept}
                listed["lacks_own_study"] = await typed.by_id.lacks_own_study()
                listed["has_unsought_priors"] = typed.has_unsought_priors
                parts = {
                    part: self._writer.write(request, f"study_{part}.html", **listed)
                    for part in ("rows", "state", "pager")
                }
                await send(
                    {"event": "found" if found.ended else "progress", "seen": str(seen), **parts}
                )

            if search.filters.ours:
                await show(await (await self._ours(request, typed)).page(search.order))
            elif search.filters.here:
                await show(await search_own_archive(finder, typed, search.order))
            else:
                await search_all_clinics(finder, typed, show, search.order, search.pages)

        return EventStream(work)

    @get("/images/{study}/next")
    async def next_unread(self, request: Request) -> Response:
        """Open the unread study that follows a study in its reading list, or else the first.

        The view that follows names the members whose studies may have been skipped.
        """
        study = check_uid(request.path_params["study"])
        node = self._node
        name = request.query_params.get("search", "")
        search = _kept_search(request, name) if name else OWN_STUDIES
        if search is None:  # the list says that it has expired
            return redirect(request, f"/studies?{urlencode({'search': name})}")
        unread = replace(search, filters=replace(search.filters, report=ReportState.UNREAD))
        query = Query(Level.STUDY, ((STUDY_INSTANCE_UID, (study,)),))
        here = (await node.finder.find_quickly(query, local_only=True)).matches
        uid = ""
        missing = dict[NodeId, MemberAnswer]()
        for after in (*(position_of(match.record, search.order) for match in here[:1]), None):
            uid, gaps = await self._first_unread(request, unread, after)
            missing |= {member.node: member for member in gaps}
            if uid:
                break
        kept: dict[str, object] = {} if uid else {"search": replace(search, pages=())}
        if missing:
            reasons = (
                _reason(texts_of(request), member, node.names()) for member in missing.values()
            )
            kept["unsearched"] = Unsearched(tuple(reasons))
        names = {key: session_of(caller_of(request)).keep(value) for key, value in kept.items()}
        if uid and name:
            names["search"] = name
        suffix = f"?{urlencode(names)}" if names else ""
        if uid:
            return redirect(request, f"/images/{quote(uid, safe='')}{suffix}#report")
        return redirect(request, f"/studies{suffix}")

    async def _first_unread(
        self, request: Request, search: Search, after: Position | None
    ) -> tuple[str, list[MemberAnswer]]:
        """The UID of a search's first unread study after a position; empty if there is none.

        Also returns the members of which studies may be missing on any page up to there.
        """
        missing: list[MemberAnswer] = []
        passed = list(search.pages)
        node = self._node
        found = FoundStudies((), after)
        states = await ReportStates.read(node, node.reports, ReportState.UNREAD)
        typed = await self._prepared(search, states, ours=search.filters.ours)
        restricted = await node.gate.withheld(LinkVisitor())

        async def keep(page: FoundStudies) -> None:
            nonlocal found
            found = page

        for _ in range(NEXT_PAGES):
            order = replace(search.order, after=found.next)
            if search.filters.ours:
                found = await (await self._ours(request, typed)).page(order)
            elif search.filters.here:
                found = await search_own_archive(node.finder, typed, order)
            else:
                await search_all_clinics(node.finder, typed, keep, order, passed)
            missing += found.missing
            found, _states = await states.filtered(await states.confirmed(found, restricted))
            if found.matches or not found.next:
                break
            passed.append(found.next)
        return (study_uid_of(found.matches[0]) if found.matches else ""), missing

    async def _kept_filters(self, request: Request) -> dict[str, Filters]:
        file = self._node.context.home.filters_file
        try:
            return await trio.to_thread.run_sync(kept_filters, file, caller_of(request).name)
        except MeshError:  # the list works without them; saving a filter shows the remedy
            return {}

    async def _destinations(self, request: Request) -> tuple[Destination, ...]:
        """The AEs to which the user can send."""
        if not caller_of(request).role.includes(UserRole.STAFF):
            return ()
        try:
            return await trio.to_thread.run_sync(read_destinations, self._node)
        except LocalFault:  # the view "Mesh" lists the error in the file
            return ()

    def _can_wait(self, search: Search, found: FoundStudies) -> bool:
        """Whether to offer keeping a search, to ask absent members when they are back."""
        has_absent = bool(found.covered) or any(member.is_missing for member in found.missing)
        if not has_absent or search.all_text or not can_be_kept(search.text):
            return False
        kept = self._node.kept_searches.views(acting_user().name)
        return all(view.text != search.text for view in kept)

    async def _listed(
        self, texts: Texts, search: Search, found: FoundStudies, states: ReportStates, *, over: bool
    ) -> dict[str, Any]:
        names = self._node.names()
        found, listed = await states.filtered(found)
        limits = found.limits or ReaderLimits((), (), is_named=False)
        rows = [study_row(self._node, match, names) for match in found.matches]
        self._listed_modalities.update(
            {m for row in rows for m in row.modalities} & set(MODALITIES)
        )
        return {
            "named_only": sorted(names.get(node) or short(node) for node in limits.named_only),
            "blocked_by": sorted(names.get(node) or short(node) for node in limits.blocked_by),
            "rows": rows,
            "states": listed,
            "found": found,
            "over": over,
            "search": search,
            "page": len(search.pages) + 1,
            "after": msgspec.json.encode(found.next).decode() if over and found.next else "",
            "silent": sum(
                answer.status not in (Status.TRUNCATED, Status.ANSWERED) for answer in found.missing
            ),
            "can_wait": self._can_wait(search, found),
            "waiting": [names.get(node) or short(node) for node in found.waiting],
            "missing": [
                (_reason(texts, member, names), member.absence) for member in found.missing
            ],
        }


def _path(request: Request, search: Search) -> str:
    return f"/studies?search={session_of(caller_of(request)).keep(search)}"


def _show(request: Request, search: Search) -> Response:
    return redirect(request, _path(request, search))


def _reading_list(request: Request, search: Search) -> str:
    """The name of a search that the links to its studies carry, so that it stays with their tab.

    Its second part is the sealed search, without its page. That outlasts the session and a restart,
    although the node stores nothing, and the address shows no patient to a proxy's log.
    Only the same user can open it, for a week.
    """
    session = session_of(caller_of(request))
    return f"{session.keep(search)}.{session.seal(msgspec.json.encode(replace(search, pages=())))}"


def _kept_search(request: Request, name: str) -> Search | None:
    """The search with this name; None if it is forgotten."""
    if (session := caller_of(request).session) is None:
        return None
    key, _, sealed = name.partition(".")
    kept = session.kept(key)
    if kept is None and (encoded := session.unseal(sealed)):
        return msgspec.json.decode(encoded, type=Search)
    return kept if isinstance(kept, Search) else None


def _known_search(request: Request) -> Search:
    """The search that a form's address names."""
    search = _kept_search(request, request.query_params.get("search", ""))
    if search is None:
        raise _expired()
    return search


def _expired() -> LocalFault:
    return LocalFault("This search has expired.", "Search for the patient again.")


def _reason(texts: Texts, answer: MemberAnswer, names: Mapping[NodeId, str]) -> str:
    """Why studies of a member may be missing, in sentences."""
    name = names.get(answer.node) or short(answer.node)
    since = texts.moment(answer.since_us) if answer.since_us else ""
    status = "never_heard" if answer.status is Status.UNREACHABLE and not since else answer.status
    return " ".join(
        texts(f"studies.{status}", name=name, since=since)
        if shortfall.reason is Reason.MISSING
        else texts(f"studies.{shortfall.reason}", name=name, n=shortfall.studies)
        for shortfall in shortfalls_of(answer)
    )
