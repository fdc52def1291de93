"""`Rule`: which series go where, and the checks of what an administrator has typed.

The key `SOPClassUID` selects single instances, such as CT images without their dose screens. There
are no plug-ins, expressions or schedules. A rule stands for Orthanc's `OnStableStudy` with
`SendToModality`, `--quiet` for its `StableAge`, and `--from` for a test of `RemoteAet`.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from urllib.parse import urlsplit

from meshpacs.common.acting_user import TOKEN_PREFIX
from meshpacs.common.addresses import is_loopback
from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import Micros, NodeId
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.structs import Frozen, replace
from meshpacs.dataset import attributes
from meshpacs.dataset.attributes import STUDY_INSTANCE_UID, Attribute, Level, tag_of
from meshpacs.dataset.uids import is_storage
from meshpacs.node.patients.person import PERSON_TAGS
from meshpacs.query.parser import parse_keys, parse_query
from meshpacs.query.query import Query

ACCESSION = tag_of("AccessionNumber")
SOP_CLASS = tag_of("SOPClassUID")
DICOM_ROOT = "1.2.840.10008."

PATIENT_KEYS = frozenset({"IssuerOfPatientID", "PatientSex", "PatientSpeciesDescription"})
"""The keys of the patient level that identify nobody. No erasure reaches a rule's keys."""


class Rule(Frozen, kw_only=True):
    name: str
    id: Micros
    """When it was added. A later rule has a higher id, even if the clock was set back."""
    to: str
    """An AE title or a URL. Any part of a URL after its host may be a secret, like its login."""
    through: NodeId | None = None
    """The member that shares the AE. Another one that takes the same title gets nothing."""
    keys: tuple[str, ...] = ()
    sender: str = ""
    """The only AE or API client whose instances count."""
    quiet_s: float | None = None
    inside_clinic: bool = False
    secret: str = ""
    replaced_us: Micros = 0

    @property
    def version(self) -> Micros:
        """When it was added or last replaced. No two rules have the same version."""
        return self.replaced_us or self.id

    @property
    def destination(self) -> str:
        """The part of `to` that may be shown."""
        if not is_url(self.to):
            return self.to
        url = urlsplit(self.to)
        return f"{url.scheme}://{url.netloc.rpartition('@')[2]}"

    @property
    def credential(self) -> str:
        """The name by which its removal or replacement outlasts a restore; see `AccessChanges`."""
        return f"forwarding rule {self.version}"

    def as_successor_of(self, old: "Rule") -> "Rule":
        """Keep the version of `old` if only the pause differs: a restore may safely undo that."""
        same_version = replace(self, replaced_us=old.replaced_us)
        return same_version if same_version == replace(old, quiet_s=self.quiet_s) else self

    def takes_from(self, sender: str) -> bool:
        """Whether this sender's instances count. Nothing is sent back to where it came from."""
        return sender != self.to and self.sender in ("", sender, sender.removeprefix(TOKEN_PREFIX))

    def query(self, study_uid: str) -> Query:
        """The query for the matching series of one study."""
        query = parse_query(self.keys, Level.IMAGE)
        of_series = (key for key in query.keys if key[0] != SOP_CLASS)
        return replace(
            query,
            level=Level.SERIES,
            keys=tuple(sorted([*of_series, (STUDY_INSTANCE_UID, (study_uid,))])),
            returns=tuple(sorted({ACCESSION, attributes.PATIENT_ID, *PERSON_TAGS})),
        )

    def of_sop_classes(self, entries: Iterable[InstanceEntry]) -> list[InstanceEntry]:
        """The instances that match the key SOPClassUID; all, if the rule has no such key."""
        classes = dict(parse_keys(self.keys, Level.IMAGE)).get(SOP_CLASS)
        return [entry for entry in entries if not classes or entry.sop_class in classes]


class Rules(Frozen):
    """The contents of `forwarding.json`."""

    rules: tuple[Rule, ...] = ()


def is_url(destination: str) -> bool:
    return "://" in destination


def check_name(name: str) -> None:
    if not re.fullmatch(r"\w[\w.-]{0,31}", name):
        raise LocalFault(
            "A rule's name has 1 to 32 letters, digits, dots and hyphens.",
            "Write the name first: `meshpacs forward add lung --to AI Modality=CT`.",
        )


def check_keys(keys: Sequence[str]) -> None:
    """Refuse keys that name a patient, and those that a search ignores: all studies would match."""
    for tag, value in parse_keys(keys, Level.IMAGE):
        key = attributes.element(tag)
        name = key.keyword if key else f"{tag:08X}"
        if (
            not isinstance(key, Attribute)
            or (key.level is Level.IMAGE and tag != SOP_CLASS)
            or tag in (*attributes.NEVER_MATCHED, STUDY_INSTANCE_UID)
        ):
            raise LocalFault(
                "A rule cannot select by {key}.",
                "Use keys of studies and series, such as Modality or StudyDescription.",
            ).format(key=name)
        if key.level is Level.PATIENT and name not in PATIENT_KEYS:
            raise LocalFault(
                "A rule must not name a patient, as {key} does.",
                "Send one patient's studies with `meshpacs dicom send`.",
            ).format(key=name)
        if not value:
            raise LocalFault(
                "The key {key} has no value.", "Write KEY=VALUE, or leave the key out."
            ).format(key=name)
        form = r"[0-9.]+" if tag == SOP_CLASS else r"[\w *?-]*" if key.vr == "CS" else None
        if form and not all(re.fullmatch(form, str(item)) for item in value):
            raise LocalFault(
                "No series can have that value of {key}.",
                "Separate alternatives by a backslash. There are no other operators.",
            ).format(key=name)
    parse_query(keys, Level.IMAGE)
    for uid in _standard_sop_classes(keys):
        if not is_storage(uid):
            raise LocalFault(
                "{uid} is not a storage SOP class.", "Check SOPClassUID for a typing error."
            ).format(uid=uid)


def _standard_sop_classes(keys: Sequence[str]) -> list[str]:
    uids = map(str, dict(parse_keys(keys, Level.IMAGE)).get(SOP_CLASS, ()))
    return [uid for uid in uids if uid.startswith(DICOM_ROOT)]


def unknown_sop_classes(keys: Sequence[str]) -> Iterator[str]:
    """The SOP classes under the DICOM root that are mistyped, or newer than pydicom."""
    for uid in _standard_sop_classes(keys):
        from pydicom.config import IGNORE
        from pydicom.uid import UID

        if not UID(uid, IGNORE).type:
            yield uid


def case_sensitive(keys: Sequence[str]) -> list[str]:
    """The keywords of the keys that match only in the letter case in which they were typed."""
    found = ((attributes.element(tag), value) for tag, value in parse_keys(keys, Level.IMAGE))
    return [
        key.keyword
        for key, value in found
        if key
        and key.vr in ("LO", "SH")
        and any(str(item) != str(item).swapcase() for item in value)
    ]


def check_url(text: str, *, allow_http: bool) -> None:
    """Refuse a webhook's address that is invalid or unencrypted. No error repeats it."""
    invalid = LocalFault(
        "The webhook's address is not valid.",
        "Write https://HOST/PATH, with special characters percent-encoded.",
    )
    try:
        url = urlsplit(text)
        is_valid = url.scheme in ("http", "https") and url.port != 0
    except ValueError:
        raise invalid from None
    if not (is_valid and url.hostname and re.fullmatch("[!-~]+", text)):
        raise invalid
    if url.scheme == "http" and not (allow_http or is_loopback(url.hostname)):
        raise LocalFault(
            "A webhook at another host needs HTTPS.",
            "Use https://, or --allow-http in a network that you trust.",
        )
