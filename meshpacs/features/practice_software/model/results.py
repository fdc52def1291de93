"""A result as a channel gets it, and as commands and the page show it."""

from collections.abc import Awaitable, Callable
from enum import StrEnum

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import Micros
from meshpacs.common.structs import Frozen, field
from meshpacs.features.reports.views import ReportView
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.worklist.placed_orders import OrderNumbers
from meshpacs.node.worklist.practice_file import Source


class Channel(StrEnum):
    HL7 = "HL7"
    GDT = "GDT"


class ResultState(StrEnum):
    INCOMPLETE = "incomplete"
    """More images may arrive."""
    WAITING = "waiting"
    SENT = "sent"
    REFUSED = "refused"
    DISMISSED = "dismissed"


class ResultRefused(LocalFault):
    """One result cannot be delivered. It waits for a user, and the others go on."""


class OrderReference(Frozen):
    """The values of an order that its results repeat, so that the sender can file them."""

    source: Source = Source("", "")
    numbers: OrderNumbers = OrderNumbers()
    details: dict[str, str] = field(default_factory=dict)
    issuer: str = ""
    """The sender's Issuer of Patient ID, which many modalities drop."""

    def repeated(self, key: str, default: str = "") -> str:
        return self.details.get(key) or default


class ResultView(Frozen):
    """One row of the outbox."""

    id: str
    """The result's id. It is the same at each attempt, and is the message control ID in HL7."""
    channel: Channel
    study_uid: str
    report_uid: str
    """The report's UID; empty if the result says that the images are complete."""
    state: ResultState
    changed_us: Micros
    reason: str
    """Why the result was refused."""
    is_withdrawal: bool = False
    """Whether the row withdraws the study's results that were sent before."""
    withdrawn_from: tuple[StudyPatient, ...] = ()
    """In a list for staff: the patients whose charts have those results."""
    is_held: bool = False
    """In a list for staff: the node itself has refused the result, as its patient is in doubt."""


class Result(Frozen):
    """The content of a result, as the archive has it when it is sent."""

    id: str
    order: OrderReference
    patient: StudyPatient
    sex: str
    study_uid: str
    accession: str
    description: str
    date: str
    """YYYYMMDD, or empty."""
    time: str
    """HHMMSS, or empty."""
    link: str
    """The link to the study; empty if the node has no web page."""
    reports: tuple[ReportView, ...]
    """The study's reports: the earlier ones that the new one adds to, and then the new one."""
    withdraws: tuple[str, ...] | None = None
    """For a withdrawal, the digests of the messages that it withdraws."""
    unheard: tuple[str, ...] = ()
    """Names of the study's other owners that have not answered, and may have further reports."""


Begin = Callable[[str], Awaitable[bool]]
"""Called with a message's digest just before it leaves. False: it must not leave now."""
