"""Requests of the admin API and of the page that make, list and revoke links."""

from meshpacs.common.acting_user import acting_user
from meshpacs.common.errors import LocalFault
from meshpacs.common.workers import logged
from meshpacs.features.whole_node import WholeNode
from meshpacs.node.audit.messages import Event
from meshpacs.node.core.routes import Body, Routes
from meshpacs.node.core.view_json import Json
from meshpacs.node.outgoing.gate import LinkVisitor
from meshpacs.node.restrictions.recipients import No
from meshpacs.query.delivery import is_uid
from meshpacs.web.sharing.share_state import present_state
from meshpacs.web.sharing.share_url import link_address
from meshpacs.web.sharing.shares import MAX_USES, NewShare, Share, Shares, ShareState

ROUTES = Routes()


class ShareBody(Body):
    """The request for a new link."""

    study_uid: str
    for_s: int = 48 * 3600
    uses: int = 0
    """How often the link may be opened; 0: any number of times."""
    code: bool = False
    """Whether the visitor must type a code, which the sender tells them by telephone."""
    series: tuple[str, ...] = ()
    """The series to share; empty for the whole study."""
    marks: bool = False
    """Whether annotations on the images can be stored in the archive."""
    through: str = ""
    """The member that is the meeting place, by name or the beginning of its id."""
    by: str = ""
    """The user who shares the study."""
    download: bool = False
    """Whether visitors may download, save and print the images."""


class ShareRequests:
    """Makes, lists and revokes links."""

    def __init__(self, node: WholeNode, shares: Shares) -> None:
        self._node = node
        self._shares = shares

    async def add(self, body: ShareBody, seen_at: str = "") -> Json:
        """Make a link, and return the details to send to the visitor.

        For `seen_at` see `link_address`.

        Raises:
            LocalFault: the study is not here or restricted, or no meeting place is known.
            Unavailable: the study waits after a restore.
        """
        study = body.study_uid.strip()
        executor = self._node.context.executor
        if not is_uid(study) or not any(map(str.isdigit, study)):
            raise LocalFault(
                f"{study!r} is not a Study Instance UID.", "`meshpacs find` shows them."
            )
        # First, so that a decision which comes during the checks ends the link.
        decisions = frozenset(self._node.share_rules.decisions(study))
        held = await executor.read(
            lambda: {entry.series_uid for entry in executor.archive.study_entries(study)}
        )
        if not held or await self._node.access.unreadable(self._node.node, [study]):
            raise LocalFault(
                "The study is not in this clinic's archive.", f"First: `meshpacs fetch {study}`."
            )
        self._node.gate.check_current(LinkVisitor())
        why = await self._node.context.executor.read(
            self._node.recipients.why, LinkVisitor(), study
        )
        if why is No.NO_CONSENT:
            raise LocalFault(
                "The patient's consent is not recorded.",
                "If the patient agrees: `meshpacs patient consent PATIENT_ID`.",
            )
        if why is No.UNRELEASED:
            raise LocalFault(
                "The study was migrated from another PACS, and is not released.",
                f"First: `meshpacs migrate --release-study {study}`.",
            )
        if study in await self._node.gate.withheld(LinkVisitor()):
            raise LocalFault(
                "The patient does not want others to see this study.",
                "If the patient agrees, its owner can run `meshpacs restrict PATIENT --off`.",
            )
        if missing := set(body.series) - held:
            raise LocalFault(
                f"The study has no series {min(missing)}.", "`meshpacs find` shows its series."
            )
        if not 0 <= body.uses <= MAX_USES:
            raise LocalFault(f"A link cannot be opened {body.uses} times.", f"Use 0 to {MAX_USES}.")
        address = link_address(self._node, body.through, seen_at)
        new = NewShare(
            study, body.for_s, body.by or acting_user().name, address.url,
            body.series, body.uses, body.code, body.marks, decisions,
            await self._node.share_rules.patients(study), body.download, address.local,
        )  # fmt: skip
        share = await self._shares.add(new)
        self._node.audit.note(Event.CHANGED, study, detail=f"shared by link {share.id}")
        return {**self._json(share), "link": share.link(self._node.node)}

    def _json(self, share: Share) -> Json:
        return {
            "id": share.id,
            "state": self._shares.state(share),
            "study_uid": share.study_uid,
            "series": list(share.series),
            "by": share.by,
            "created_us": share.created_us,
            "until_us": share.until_us,
            "uses": share.uses,
            "code": share.code,
            "marks": share.marks,
            "download": share.download,
            "local": share.local,
            "opened_us": list(share.opened_us),
        }

    async def all(self) -> list[Json]:
        """All links, the newest first, without their secrets."""
        return [
            self._json(share) | {"state": await self._state(share)} for share in self._shares.all()
        ]

    async def _state(self, share: Share) -> ShareState:
        state = await present_state(self._node, self._shares, share)
        if state is ShareState.OPEN and self._node.awaited_notes.is_waiting():
            return ShareState.WAITING
        return state

    async def revoke(self, which: str) -> list[Json]:
        """Revoke one link, or all links of a study.

        Raises:
            LocalFault: there is none.
        """
        revoked = await self._shares.revoke(which.strip())
        for share in revoked:
            detail = f"revoked the link {share.id}"
            self._node.audit.note(Event.CHANGED, share.study_uid, detail=detail)
        for share in revoked:
            with logged("removal_not_signed"):
                await self._node.access_changes.remove(share.credential)
        return [self._json(share) for share in revoked]


ROUTES.call("GET /v1/shares", "sharing", ShareRequests.all, "shares")
ROUTES.call("POST /v1/shares/revoke", "sharing", ShareRequests.revoke, "shares")


@ROUTES.add("POST /v1/shares")
async def _add(sharing: ShareRequests, body: ShareBody) -> object:
    """`code`: visitors must type a code. `uses` 0 is unlimited. `through` is the meeting place."""
    return await sharing.add(body)
