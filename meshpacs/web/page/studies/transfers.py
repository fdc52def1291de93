"""Transfers of listed studies: fetch them to this clinic, or send them to an AE."""

from collections.abc import Mapping

from starlette.requests import Request
from starlette.types import ASGIApp

from meshpacs.common.errors import LocalFault
from meshpacs.common.fetch_results import FetchDone, FetchProgress
from meshpacs.dicom.scp.study_sender import send_studies
from meshpacs.node.core.routes import SendEvents
from meshpacs.query.delivery import SubOperationCounts, is_uid
from meshpacs.web.admin_json import EventStream
from meshpacs.web.page.forms import read_form
from meshpacs.web.page.view_base import Effect, Views, post, texts_of
from meshpacs.web.users import UserRole


class Transfers(Views):
    """Moves studies, and reports the progress. Leaving the page ends a transfer."""

    @post("/studies/fetch", UserRole.STAFF, Effect.ADDS)
    async def fetch(self, request: Request) -> ASGIApp:
        """Copy a study into this clinic's archive."""
        study_uid = _study_uid(await read_form(request))
        texts = texts_of(request)

        async def work(send: SendEvents) -> None:
            async with self._node.retrievals.fetch(study_uid) as following:
                async for event in following:
                    match event:
                        case FetchProgress() if event.waiting_for:
                            words = texts("transfers.waiting", names=", ".join(event.waiting_for))
                            progress = _progress(event.instances, event.instances_total)
                            await send(progress | {"words": words})
                        case FetchProgress():
                            await send(_progress(event.instances, event.instances_total))
                        case FetchDone(partial=True):
                            words = texts("transfers.fetched_part", n=event.missing_total)
                            await send({"event": "failed", "words": words})
                        case FetchDone():
                            words = texts("transfers.fetched", n=event.instances)
                            if event.may_have_more:
                                names = ", ".join(map(event.names.__getitem__, event.may_have_more))
                                words += " " + texts("transfers.unheard", names=names)
                            await send({"event": "done", "words": words})

        return EventStream(work)

    @post("/studies/send", UserRole.STAFF, Effect.ADDS)
    async def send(self, request: Request) -> ASGIApp:
        """Send a study to an AE."""
        form = await read_form(request)
        study_uid = _study_uid(form)
        title = form.get("machine", "")
        texts = texts_of(request)

        async def work(send: SendEvents) -> None:
            async def report(tally: SubOperationCounts) -> None:
                await send(_progress(tally.total - tally.remaining, tally.total))

            tally = await send_studies(self._node, title, (study_uid,), report)
            if tally.failures:
                words = texts("transfers.sent_part", n=tally.failures)
                await send({"event": "failed", "words": f"{words} {next(iter(tally.reasons), '')}"})
            else:
                words = texts("transfers.sent", n=tally.total, title=title)
                await send({"event": "done", "words": words})

        return EventStream(work)


def _study_uid(form: Mapping[str, str]) -> str:
    uid = form.get("study", "")
    if not is_uid(uid):
        raise LocalFault("No study is selected.", "Select one in the list.")
    return uid


def _progress(done: int, total: int) -> dict[str, object]:
    return {"event": "progress", "done": done, "total": total}
