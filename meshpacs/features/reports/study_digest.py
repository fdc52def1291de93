"""Digests by which an open view and *Sign* notice that a study has changed since it was shown."""

from collections.abc import Collection, Iterable, Sequence
from hashlib import sha256

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import Digest
from meshpacs.dataset.attributes import (
    PATIENT_ID,
    SERIES_INSTANCE_UID,
    SOP_INSTANCE_UID,
    stripped_text,
    tag_of,
)
from meshpacs.query.merge import Match, QueryResult
from meshpacs.query.reported_images import NO_IMAGES

MODALITY = tag_of("Modality")

PATIENT_TAGS = tuple(map(tag_of, ("PatientName", "PatientID", "PatientBirthDate", "PatientSex")))
"""The issuer is left out, since it can depend on which holder answers."""

STUDY_TAGS = tuple(sorted((*PATIENT_TAGS, SOP_INSTANCE_UID, SERIES_INSTANCE_UID, MODALITY)))
"""The attributes that this module reads."""


def patient_digest(matches: Iterable[Match]) -> str:
    """The digest of the patients of one study, from its matches at any level."""
    return _digest(_patients(matches))


def _patients(matches: Iterable[Match], tags: Sequence[int] = PATIENT_TAGS) -> set[tuple[str, ...]]:
    records = {tuple(map(match.record.get, tags)): match.record for match in matches}
    return {tuple(stripped_text(record, tag) for tag in tags) for record in records.values()}


def study_digest(instances: Collection[Match], newer: Iterable[Digest] = ()) -> str:
    """The digest of a study's patients and images. Reports and measurements do not count.

    `newer` are the roots of the versions that have replaced others in this archive.
    """
    images = {
        stripped_text(instance.record, SOP_INSTANCE_UID)
        for instance in instances
        if stripped_text(instance.record, MODALITY) not in NO_IMAGES
    }
    return (
        f"{patient_digest(instances)}-{len(images)}-{_digest([' '.join(sorted(images)), *newer])}"
    )


def versions_digest(newer: Iterable[Digest]) -> str:
    """The digest of the `newer` roots of `study_digest` alone."""
    return _digest(newer)


def series_and_modalities(instances: Iterable[Match]) -> list[tuple[str, str]]:
    """Matches of instances, as `query/reported_images.py` takes them."""
    records = (instance.record for instance in instances)
    return [
        (stripped_text(record, SERIES_INSTANCE_UID), stripped_text(record, MODALITY))
        for record in records
    ]


def check_unchanged(
    seen: str,
    instances: QueryResult,
    here: Iterable[Match],
    *,
    is_corrected: bool = True,
    newer: Iterable[Digest] = (),
) -> None:
    """Raise `LocalFault` unless a study's instances still have the `study_digest` that was seen.

    Images may be missing while a clinic does not answer: that must not stop a doctor's work. `here`
    are the instances in this archive: they may have a correction that another holder still lacks.
    Without one only their Patient ID counts: a holder has the spelling of the image that it got
    first.
    """
    patient, count, _ = (now := study_digest(instances.matches, newer)).split("-")
    seen_patient, seen_count, *_ = (*seen.split("-"), "")
    tags = PATIENT_TAGS if is_corrected else (PATIENT_ID,)
    if patient != seen_patient or not _patients(here, tags) <= _patients(instances.matches, tags):
        raise LocalFault(
            "The study's patient has changed since you opened it. Nothing was signed.",
            "Check the name, the images and your text. Then sign again.",
        )
    has_fewer = seen_count.isdecimal() and int(count) < int(seen_count)
    if now != seen and (instances.complete or not has_fewer):
        raise LocalFault(
            "The study's images have changed since you opened it. Nothing was signed.",
            "Look at them, and then sign again.",
        )


def _digest(values: Iterable[object]) -> str:
    return sha256(ascii(sorted(map(ascii, values))).encode()).hexdigest()[:16]
