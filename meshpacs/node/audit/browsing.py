"""Filters for the audit log, and its entries as CSV."""

from collections.abc import Iterable, Iterator
from datetime import UTC, datetime

from meshpacs.common.ids import Micros
from meshpacs.common.structs import Frozen
from meshpacs.node.audit.kinds import kind_of, texts_of_kind
from meshpacs.node.audit.views import AccessView

Position = tuple[str, int]
"""The name of a file and the offset of a line in it. New entries do not change it."""

COLUMNS = (
    "time", "event", "outcome", "user", "clinic", "address", "patient_id", "issuer", "study_uid",
    "detail",
)  # fmt: skip


class AuditFilter(Frozen):
    """Selects entries. Empty values select all."""

    patient_id: str = ""
    """A Patient ID, optionally with its issuer: 4711^^^CLINIC-NORTH."""
    study_uid: str = ""
    user: str = ""
    """A part of the user's name, ignoring case."""
    kind: str = ""
    """One of `KINDS`."""
    since_us: Micros = 0
    before_us: Micros = 0

    def accepts(self, view: AccessView) -> bool:
        """Whether an entry passes all filters but `patient_id`, which depends on other entries."""
        return (
            self.study_uid in ("", view.study_uid)
            and self.kind in ("", kind_of(view))
            and self.user.casefold() in view.user.casefold()
            and self.since_us <= view.at_us < (self.before_us or view.at_us + 1)
        )

    def texts(self) -> list[str]:
        """The line of each matching entry contains one of these texts."""
        return texts_of_kind(self.kind) if self.kind and not self.study_uid else [self.study_uid]

    def may_be_in(self, file: str) -> bool:
        """Whether a file can have matching entries.

        No entry is later than the month in its name.
        """
        return file >= datetime.fromtimestamp(max(0, self.since_us) / 1e6, UTC).strftime("%Y-%m")


def csv_rows(views: Iterable[AccessView]) -> Iterator[tuple[str, ...]]:
    """The CSV rows of entries, with the values of `COLUMNS`. Times have this host's UTC offset."""
    for view in views:
        at = datetime.fromtimestamp(view.at_us / 1e6, UTC).astimezone()
        yield (
            at.isoformat(timespec="seconds"), view.event, "refused" if view.failed else "success",
            view.user, view.clinic, view.address, view.patient_id, view.issuer, view.study_uid,
            view.detail,
        )  # fmt: skip
