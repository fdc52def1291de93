"""Routes of the admin API that belong to no single feature, or use the DICOM server."""

from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from typing import Literal

import trio

from meshpacs.common.errors import LocalFault
from meshpacs.common.fetch_results import FetchDone
from meshpacs.common.ids import SECOND
from meshpacs.common.instances import InstanceReference
from meshpacs.common.limits import (
    MAX_COMMITMENT_INSTANCES,
    MAX_ROWS_PER_HOLDER,
    MAX_TTL,
)
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import ISSUER_OF_PATIENT_ID, Level
from meshpacs.dicom.scp.modality_worklist import Worklist
from meshpacs.dicom.scp.study_sender import send_studies
from meshpacs.dicom.scp.worklist_entries import Entry, find_entry
from meshpacs.dicom.scu.requestor import AeEndpoint
from meshpacs.dicom.scu.storage_commitment import CommitmentRequests, request_commitment
from meshpacs.dicom.tls_key_store import TlsCredentials, missing_key_error
from meshpacs.features.attachments.referrals import move_referrals
from meshpacs.features.prefetch.worklist import day_json
from meshpacs.features.reports.views import KeyImages
from meshpacs.features.whole_node import WholeNode
from meshpacs.node.core.routes import Body, Routes, SendEvents, absolute_path
from meshpacs.node.core.view_json import Json, to_json
from meshpacs.node.delivery import DeliveryService
from meshpacs.node.incoming.recent_callers import RecentCallers
from meshpacs.node.local_ids.id_search import IdSearch, Listed
from meshpacs.node.patients.ambiguous_search_ids import SharedIds
from meshpacs.node.search.study_search import find_text
from meshpacs.query.delivery import SubOperationCounts, is_uid
from meshpacs.query.merge import QueryResult
from meshpacs.query.naming import exact_values
from meshpacs.query.parser import parse_query
from meshpacs.query.query import Ball, Everyone, Query
from meshpacs.query.typed_search import read_search
from meshpacs.query.typed_text import with_text
from meshpacs.web.admin_json import commitment_json, fetch_json, query_json
from meshpacs.web.users import known_user, signer_name

REPORT_S = 24 * 3600
"""Longest wait for a report of storage commitment: some archives check at night."""

BUDGET_S = 30.0
"""Longest time that a query may take (PROTOCOL 4.4)."""


ROUTES = Routes()
ROUTES.call("GET /v1/callers", "dicom_callers", RecentCallers.all, "callers")
ROUTES.call("GET /v1/destinations", "delivery", DeliveryService.shared, "shared")
ROUTES.call("POST /v1/destinations/check", "delivery", DeliveryService.check)


class FindBody(Body):
    keys: tuple[str, ...] = ()
    """`Keyword=value` or `gggg,eeee=value`; a key without a value is only returned."""
    text: str = ""
    """A name, Patient ID, accession number or birth date, as in the search field of the page."""
    all_text: str | None = None
    """Words, phrases and ranges that a study has in any of its attributes (docs/text-search.md)."""
    level: Level = Level.STUDY
    scope: Literal["auto", "local", "mesh"] = "auto"
    """Where to search.

    `local`: this archive. `mesh`: all members. `auto`: all members, or only the neighbourhood if
    there are many.
    """
    ball: int | None = None
    """Instead of `scope`: the TTL, in hops."""
    limit: int = MAX_ROWS_PER_HOLDER
    """Maximum rows from each member."""
    whole: bool = False
    """Whether to send all matches, however many there are, in events before the last one.

    `limit` then has no effect.
    """
    without_strangers: bool = True
    """Whether to leave out other people who have the Patient ID of this clinic's patient."""
    dicom_json: bool = False
    budget_s: float | None = None
    emergency: str | None = None
    """The reason for emergency (break-glass) access to this patient's restricted studies."""


@ROUTES.add("POST /v1/find", last_event="found")
async def _find(node: WholeNode, send: SendEvents, body: FindBody) -> object:
    """`keys` are `KEY=VALUE`, `text` is as in the page's search field, and `all_text` is a
    [text query](text-search.md). `ball` is the TTL, `limit` the rows of each clinic, `emergency` a
    reason. With `whole` and without `text`, all matches come in `matches` events. With
    `dicom_json`, each match has that key, with its attributes in the DICOM JSON model.
    A Patient ID means this clinic's patient, if any. `strangers`, if present, counts the other
    people with that ID, who are listed only if `without_strangers` is false.
    `unsought_priors` says that other clinics were not asked for a restricted patient's priors.
    `shared_ids`, if present, lists the search's Patient IDs that different people still have.
    `clinic_issuer`, if present, is the issuer of the clinic whose name was given as an issuer.
    """
    _check_limits(body)
    query = parse_query(body.keys, body.level, limit=body.limit)
    if body.all_text is not None:
        query = with_text(query, body.all_text)
    scope = Ball(body.ball) if body.ball else Everyone() if body.scope == "mesh" else None
    local = body.scope == "local"
    about = {"level": body.level} | _clinic_issuer_json(node, query)
    budget_us = None if body.budget_s is None else int(body.budget_s * SECOND)
    listed = Listed.PATIENT if body.without_strangers else Listed.EVERYBODY
    if body.text:
        typed = read_search(body.text, query.keys, datetime.now(UTC).astimezone().date())
        await _open_restricted(node, typed.queries, body.emergency, send)
        search = await node.id_searches.by_text(typed, listed)
        result = await find_text(
            node.finder, search, query, scope, local_only=local, budget_us=budget_us
        )
        if not (result.matches or result.truncated):
            await search.check_empty_result()
        shared = SharedIds(typed.queries, node.patients.person)
        shared.add(result.matches)
        found = query_json(await search.explained(result), with_dicom_json=body.dicom_json)
        return about | found | _ids_json(search, shared)
    await _open_restricted(node, [query], body.emergency, send)
    search = await node.id_searches.by_keys(query, is_typed=True, listed=listed)
    query = search.query
    shared = SharedIds([query], node.patients.person)

    is_empty = True

    async def selected(found: QueryResult) -> Json:
        nonlocal is_empty
        matches = await search.listed(found.matches)
        is_empty = is_empty and not matches
        shared.add(matches)
        found = await search.explained(replace(found, matches=matches))
        return query_json(found, with_dicom_json=body.dicom_json)

    if body.whole:
        last: Json = {}
        async with node.finder.find_pages(
            query, scope, local_only=local, budget_us=budget_us, names_patient=True
        ) as pages:
            while (page := await pages.next()) is not None:
                last = await selected(page)
                await send({"event": "matches", "matches": last["matches"]})
        last |= {"matches": []}
    else:
        async with node.finder.find(
            query, scope, local_only=local, budget_us=budget_us, names_patient=True
        ) as finding:
            async for progress in finding:
                await send({"event": "progress", **to_json(progress)})
            last = await selected(await finding.result())
    if is_empty and not last.get("truncated"):
        await search.check_empty_result()
    return about | last | _ids_json(search, shared)


def _clinic_issuer_json(node: WholeNode, query: Query) -> Json:
    asked = exact_values(query, ISSUER_OF_PATIENT_ID)
    if len(asked) != 1:
        return {}
    issuers = {**node.context.issuers(), node.context.node: node.patients.own_issuer}
    for member, name in node.context.names().items():
        issuer = issuers.get(member)
        if name.casefold() == asked[0].casefold() and issuer and issuer != asked[0]:
            return {"clinic_issuer": issuer}
    return {}


def _ids_json(search: IdSearch, shared: SharedIds) -> Json:
    found = {
        "strangers": len(search.strangers),
        "shared_ids": shared.numbers(),
        "unsought_priors": search.has_unsought_priors,
    }
    return {key: value for key, value in found.items() if value}


def _check_limits(body: FindBody) -> None:
    if body.ball is not None and not 1 <= body.ball <= MAX_TTL:
        raise LocalFault(f"A TTL of {body.ball} is not possible.", f"Use 1 to {MAX_TTL}.")
    if body.ball is not None and body.scope != "auto":
        raise LocalFault("Both a TTL and a scope are given.", "Use only one of them.")
    if not 1 <= body.limit <= MAX_ROWS_PER_HOLDER:
        raise LocalFault(
            f"A limit of {body.limit} rows is not possible.", f"Use 1 to {MAX_ROWS_PER_HOLDER}."
        )
    if body.budget_s is not None and not 0 < body.budget_s <= BUDGET_S:
        raise LocalFault(f"A query cannot take {body.budget_s} s.", f"Use up to {BUDGET_S:.0f} s.")


async def _open_restricted(
    node: WholeNode, queries: Sequence[Query], reason: str | None, send: SendEvents
) -> None:
    """Request emergency access, if a reason is given."""
    if reason is not None:
        opened = await node.emergencies.declare(queries, reason)
        await send({"event": "emergency", **to_json(opened)})


@ROUTES.add("POST /v1/fetch", last_event="fetched")
async def _fetch(
    node: WholeNode,
    send: SendEvents,
    *,
    study_uid: str,
    to: str | None = None,
    emergency: str | None = None,
) -> object:
    """`to` is a folder that also gets the files; `emergency` is a reason for emergency access."""
    folder = None if to is None else absolute_path(to)
    is_name = " " in study_uid and not any(map(str.isdigit, study_uid))
    if is_name or not is_uid(study_uid):
        raise LocalFault(
            f"{study_uid!r} is not a Study Instance UID.", "Copy one from `meshpacs find`."
        )
    query = parse_query([f"StudyInstanceUID={study_uid}"], Level.STUDY)
    await _open_restricted(node, [query], emergency, send)
    result: Json = {}
    async with node.retrievals.fetch(study_uid, to=folder) as fetching:
        async for event in fetching:
            if isinstance(event, FetchDone):
                result = fetch_json(event)
            else:
                await send({"event": "progress", **to_json(event)})
    return result


@ROUTES.add("POST /v1/dicom/send", last_event="sent")
async def _send(
    node: WholeNode, send: SendEvents, *, title: str, studies: tuple[str, ...]
) -> object:
    """`title` is an AE that is listed here, or that another member shares."""

    async def report(tally: SubOperationCounts) -> None:
        sent = tally.completed + tally.warning
        await send({"event": "progress", "sent": sent, "total": tally.total})

    tally = await send_studies(node, title, studies, report)
    sent = tally.completed + tally.warning
    return {"title": title, "sent": sent, "failed": tally.failures, "reasons": dict(tally.reasons)}


@ROUTES.add("POST /v1/dicom/commit")
async def _commit(
    node: WholeNode,
    requests: CommitmentRequests,
    credentials: Callable[[], TlsCredentials | None],
    *,
    title: str,
    host: str,
    port: int,
    calling: str,
    study_uid: str = "",
    references: tuple[tuple[str, str], ...] = (),
    wait_s: float = 60.0,
    tls: bool = False,
) -> object:
    """`calling` is this node's AE title. `references` are SOP Class and SOP Instance UIDs."""
    if not 0 < wait_s <= REPORT_S:
        raise LocalFault(
            f"wait_s is {wait_s}, which is out of range.",
            f"Use a number of seconds up to {REPORT_S}.",
        )
    instances = [InstanceReference(*reference) for reference in references]
    if study_uid:
        instances += await node.references(study_uid)
    if not 1 <= len(instances) <= MAX_COMMITMENT_INSTANCES:
        raise LocalFault(
            f"{len(instances)} instances are selected.",
            f"Name a study that is in this archive, or 1 to {MAX_COMMITMENT_INSTANCES} files.",
        )
    context = None
    if tls:
        if (own := credentials()) is None:
            raise missing_key_error()
        context = own.client_context(title)
    unique = tuple(dict.fromkeys(instances))
    endpoint = AeEndpoint(host, port, title, calling, context)
    uid, report = await request_commitment(requests, endpoint, unique, wait_s=wait_s)
    return commitment_json(title, uid, report)


@ROUTES.add("GET /v1/scheduled")
async def _scheduled(node: WholeNode, *, date: str = "") -> object:
    worklist = Worklist.of(node.context.home, node.context.config.config)
    return await day_json(worklist, node, node.prefetch, date)


@ROUTES.add("POST /v1/scheduled/referrals")
async def _move_referrals(node: WholeNode, *, entry: str, before: Entry) -> object:
    """Moves the referrals of a changed worklist `entry` to its present patient.

    `before` has the entry's former values.
    """
    step = await trio.to_thread.run_sync(find_entry, node.context.home, entry)
    await move_referrals(node, before, step)
    return {}


@ROUTES.add("POST /v1/config/reload")
async def _reload(node: WholeNode) -> object:
    """Returns the same `config` as `status`."""
    return await node.reload()


@ROUTES.add("POST /v1/restart")
async def _restart(node: WholeNode) -> object:
    """Returns the boot number `boot`; `status` shows another once the node has restarted."""
    node.restart()
    return {"boot": node.context.boot}


@ROUTES.add("POST /v1/stop")
async def _stop(node: WholeNode, *, wait: bool = False) -> object:
    """With `wait`, returns after the last copies, with the number of studies left `uncopied`."""
    node.stop()
    if wait and (left := await node.clean_stop.uncopied()) is not None:
        return {"stopping": True, "uncopied": left}
    return {"stopping": True}


@ROUTES.add("POST /v1/reports/sign")
async def _sign_report(
    node: WholeNode, *, study_uid: str, text: str, user: str, key_images: KeyImages = ()
) -> object:
    """`user` needs the right to report. A key image is `[SOP Instance UID, frame or 0]`."""
    signer = await trio.to_thread.run_sync(known_user, node.context.home.users_file, user)
    return await node.reports.sign(
        study_uid, text, signer=signer_name(signer), key_images=key_images
    )
