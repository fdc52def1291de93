"""The view "Conflicts": duplicate instances with different contents."""

from collections.abc import Sequence
from functools import partial

from starlette.requests import Request
from starlette.responses import Response

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import Digest
from meshpacs.common.instances import VersionPair
from meshpacs.common.limits import MAX_VALUES_PER_KEY
from meshpacs.dataset.attributes import STUDY_INSTANCE_UID, Level, Record, first_text
from meshpacs.dataset.person_names import readable_names
from meshpacs.features.whole_node import WholeNode
from meshpacs.node.audit.messages import Event
from meshpacs.node.corrections.version_choices import correcting_choices, was_corrected
from meshpacs.node.corrections.views import VersionsView
from meshpacs.node.outgoing.gate import LocalUser
from meshpacs.query.query import Query
from meshpacs.query.reported_images import NO_IMAGES
from meshpacs.transcoding.jobs import Rendering
from meshpacs.web.page.forms import read_form
from meshpacs.web.page.study_rows import issuer_name
from meshpacs.web.page.texts import Texts
from meshpacs.web.page.view_base import (
    HEADERS,
    NeedsAdministrator,
    Views,
    caller_of,
    done,
    get,
    is_from_todo,
    post,
    texts_of,
)
from meshpacs.web.page.viewer.stacks import text
from meshpacs.web.users import UserRole

PICTURE = Rendering(viewport=(1024, 1024))
"""Large enough to read a side marker. The page shows it smaller, with a link."""


class ConflictViews(Views):
    """Shows the versions side by side, and uses the chosen ones, as `meshpacs conflicts` does."""

    @get("/conflicts", UserRole.STAFF)
    async def show(self, request: Request) -> Response:
        """List the studies that wait for a decision, then those that were decided."""
        studies = await self._node.corrections.studies()
        return self._writer.page(
            request,
            "conflicts.html",
            status=200,
            **await conflict_details(self._node, request, studies),
            waiting=[study for study in studies if study.is_waiting],
            decided=[study for study in studies if not study.is_waiting],
        )

    @get("/conflicts/{study}/{root}", UserRole.STAFF)
    async def picture(self, request: Request) -> Response:
        """The first frame of one of the versions between which the page lets staff choose."""
        study = await self._node.gate.open(LocalUser(), request.path_params["study"], Event.OPENED)
        for pair in await _pairs(self._node, study.uid):
            for entry in (pair.active, pair.inactive):
                if entry.root.hex() == request.path_params["root"]:
                    async with study.frames(entry, to_render=True) as frames:
                        (picture,) = await frames.rendered(PICTURE)
                    return Response(bytes(picture), media_type=PICTURE.media_type, headers=HEADERS)
        return Response(status_code=404, headers=HEADERS)

    @post("/conflicts", UserRole.STAFF)
    async def choose(self, request: Request) -> Response:
        """Use the newer or the first versions, link their patients, or remove inactive ones."""
        form = await read_form(request)
        study = form.get("study", "")
        choice = form.get("use", "")
        corrections = self._node.corrections
        pairs = await _pairs(self._node, study)  # before the check, so that none is unseen
        listed = (view for view in await corrections.studies() if view.study_uid == study)
        versions = next(listed, None)
        form.check(versions)
        if choice == "remove":
            await corrections.remove(study)
        elif choice == "same":
            await self._node.conflicting_ids.confirm(study, caller_of(request).name)
        elif choice in ("newer", "first"):
            if choice in await self._reserved_now(request, study, versions):
                raise NeedsAdministrator
            only = _named(pairs, form.get("version", ""), versions)
            await corrections.use(study, newer=choice == "newer", only=only)
        else:
            raise LocalFault("No version was chosen.", "Choose the newer or the first version.")
        return done(
            request, "/todo" if is_from_todo(request) else "/conflicts", f"conflicts.done_{choice}"
        )

    async def _reserved_now(
        self, request: Request, study_uid: str, versions: VersionsView | None
    ) -> set[str]:
        """The choices that the user may not make, whatever an older page has offered."""
        node = self._node
        read = node.context.executor.read
        study = node.context, node.corrections, study_uid
        if _is_administrator(request) or not await read(was_corrected, *study):
            return set()
        return await read(correcting_choices, *study, versions)


async def _pairs(node: WholeNode, study_uid: str) -> list[VersionPair]:
    return await node.context.executor.read(node.context.archive.versions.pairs, study_uid)


def _named(pairs: Sequence[VersionPair], root: str, versions: VersionsView | None) -> set[Digest]:
    """The inactive versions that a choice is about: one or all that wait. Else it revises all."""
    roots = {pair.inactive.root for pair in pairs if root in ("", pair.inactive.root.hex())}
    if root and not roots:
        raise LocalFault(
            "Nothing was done, because this has changed since it was shown.",
            "Reload the page, and decide again.",
        )
    return roots if root or (versions and versions.is_waiting) else set()


def _is_administrator(request: Request) -> bool:
    return caller_of(request).role.includes(UserRole.ADMINISTRATOR)


async def conflict_details(
    node: WholeNode, request: Request, studies: Sequence[VersionsView]
) -> dict[str, object]:
    """The values that `conflict_parts.html` needs to show these studies."""
    waiting = [study.study_uid for study in studies if study.undecided and study.same_image]
    limited = () if _is_administrator(request) else studies
    return {
        "titles": await _titles(node, texts_of(request), studies),
        "pairs": {view.study_uid: await _pairs(node, view.study_uid) for view in studies},
        "without_picture": NO_IMAGES,
        "reserved": await node.context.executor.read(
            lambda: {
                view.study_uid: correcting_choices(
                    node.context, node.corrections, view.study_uid, view
                )
                for view in limited
            }
        ),
        "conflicting_patients": {uid: await node.conflicting_ids.patients(uid) for uid in waiting},
        "issuing_clinic": partial(issuer_name, node, origin=None, names=node.names()),
    }


async def _titles(node: WholeNode, texts: Texts, studies: Sequence[VersionsView]) -> dict[str, str]:
    """The title of each study, by its UID."""
    uids = tuple(study.study_uid for study in studies)[:MAX_VALUES_PER_KEY]
    query = Query(Level.STUDY, ((STUDY_INSTANCE_UID, uids),))
    rows, _ = await node.context.executor.search(query) if uids else ((), False)
    return {first_text(row.record, STUDY_INSTANCE_UID): _title(texts, row.record) for row in rows}


def _title(texts: Texts, record: Record) -> str:
    """Patient, description and date of a study."""
    names = readable_names(text(record, "PatientName"))
    description = text(record, "StudyDescription")
    day = text(record, "StudyDate")
    parts = (*names[:1], text(record, "PatientID"), description, texts.day(day))
    return " · ".join(part.strip() for part in parts if part.strip())
