"""The files of a data set besides its images. They depend on its releases and labels alone."""

import csv
import io
import json
import re
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from hashlib import sha256

from meshpacs.common.errors import LocalFault, PeerFault
from meshpacs.features.research.collections.documents import (
    OfferedStudy,
    read_definition,
    read_release,
)
from meshpacs.features.research.datasets.labels import COLUMNS, cell
from meshpacs.features.research.datasets.views import SeriesView

DEFINITION = "signed/definition.bin"
RELEASED = "images"
"""The folder for the instances that clinics have signed."""

DERIVED = "derived"
"""The folder for the instances that the reader has stored."""

SPLITS = ("training",) * 14 + ("validation",) * 3 + ("test",) * 3

README = """\
# {name}

**These images are pseudonymised, not anonymous.** They are still personal data: a face or a rare
finding can identify a patient. Do not try to identify anybody, and pass them on only as the permit
allows.

- Purpose: {purpose}
- Permit: {permit}
- Query: `{query}`
- End: {until}
- Collection: {id}
{releases}

Patients can opt out later. `meshpacs collection verify FOLDER` checks all digests and signatures.
On the laboratory's node it also names the studies that were withdrawn since, and another export
into this folder removes them.

| file | contents |
|---|---|
| `images/PATIENT/STUDY/SERIES/` | DICOM files as the clinics have released them |
| `derived/PATIENT/STUDY/SERIES/` | segmentations and other series that the laboratory has added |
| `series.csv` | a row for each series, with its labels |
| `datalist.json`, `croissant.json` | the same for MONAI and for Croissant |
| `signed/` | the collection's definition and each clinic's release, with their signatures |
| `SHA256SUMS` | the digests of all files, for `sha256sum -c` |

About 70 % of the patients are in the split `training`, and 15 % each in `validation` and `test`.
A patient's dates are shifted by one to three years. In `series.csv`, a text that a spreadsheet
would run or change begins with an apostrophe.
"""


class SignedDocuments:
    """A collection's definition and releases, verified."""

    def __init__(self, definition: bytes, *releases: bytes) -> None:
        """Verify the documents. Raises `LocalFault` if one is invalid."""
        try:
            self.id, self.definition = read_definition(definition)
            self.releases = sorted(map(read_release, releases), key=lambda signed: signed.source)
        except PeerFault as fault:
            raise LocalFault(f"A file in signed/ is invalid. {fault.what}") from None
        for signed in self.releases:
            if signed.release.collection != self.id or signed.source not in self.definition.sources:
                raise LocalFault("A release in signed/ is not from this collection's clinics.")
        self.files = {DEFINITION: definition} | {
            f"signed/release-{signed.source.hex()[:16]}.bin": signed.packed
            for signed in self.releases
        }
        self.withdrawn = {uid for signed in self.releases for uid in signed.release.withdrawn}
        self.offered = [
            study
            for signed in self.releases
            for study in signed.release.offered
            if study.study_uid not in self.withdrawn
        ]


def folder_name(text: str) -> str:
    """A pseudonym or UID as a folder. Any other text is hashed, so that it cannot be a path."""
    is_plain = re.fullmatch(r"[A-Za-z0-9]+([.-][A-Za-z0-9]+)*", text) and len(text) <= 64
    return text if is_plain else sha256(text.encode()).hexdigest()[:32]


def study_folder(series: SeriesView) -> str:
    top = RELEASED if series.clinic else DERIVED
    return f"{top}/{folder_name(series.patient_id)}/{folder_name(series.study_uid)}"


def united(studies: Iterable[OfferedStudy]) -> dict[str, str]:
    """For each pseudonym, the smallest of all that are linked with it, directly or indirectly."""
    groups: dict[str, set[str]] = {}
    for study in studies:
        group = set[str]().union(
            *(groups.get(pseudonym, {pseudonym}) for pseudonym in (study.pseudonym, *study.linked))
        )
        groups |= dict.fromkeys(group, group)
    return {pseudonym: min(group) for pseudonym, group in groups.items()}


def split_of(patient: str) -> str:
    return SPLITS[int.from_bytes(sha256(patient.encode()).digest()[:8]) % len(SPLITS)]


def write_lists(signed: SignedDocuments, series: Sequence[SeriesView]) -> dict[str, bytes]:
    """The contents of the files, by their names."""
    patients = united(signed.offered)
    keys = sorted({key for row in series for key in row.labels})
    series = sorted(series, key=lambda row: (not row.clinic, study_folder(row), row.series_uid))
    rows = [_row(item, patients[item.patient_id], keys) for item in series]
    table = io.StringIO()
    csv.writer(table).writerows([[*COLUMNS, *keys], *(map(cell, row.values()) for row in rows)])
    # Without the byte-order mark Excel does not take it for UTF-8.
    files = signed.files | {"series.csv": table.getvalue().encode("utf-8-sig")}
    for name, document in (
        ("datalist.json", _datalist(signed, series, rows, keys)),
        ("croissant.json", _croissant(signed, rows, keys, files["series.csv"])),
    ):
        files[name] = f"{json.dumps(document, indent=1, ensure_ascii=False)}\n".encode()
    return files | {"README.md": _readme(signed).encode()}


def _row(series: SeriesView, patient: str, keys: Iterable[str]) -> dict[str, str]:
    values = (
        f"{study_folder(series)}/{min(series.files).partition('/')[0]}", split_of(patient), patient,
        series.patient_id, series.study_uid, series.series_uid, series.clinic,
        str(len(series.files)), *series.attributes.values(), " ".join(series.derived_from),
    )  # fmt: skip
    return dict(zip(COLUMNS, values, strict=True)) | {k: series.labels.get(k, "") for k in keys}


def _readme(signed: SignedDocuments) -> str:
    definition = signed.definition
    releases = (
        f"- Release {item.release.number} of {item.release.clinic}, node {item.source.hex()}"
        for item in signed.releases
    )
    return README.format(
        name=definition.name, purpose=definition.purpose or "teaching", id=signed.id,
        permit=definition.permit or "none", query=definition.query or "none",
        until=f"delete this folder after {definition.until}" if definition.until else "none",
        releases="\n".join(releases),
    )  # fmt: skip


def _datalist(
    signed: SignedDocuments,
    series: Sequence[SeriesView],
    rows: Sequence[dict[str, str]],
    keys: Sequence[str],
) -> object:
    """The data list in the format of the Medical Segmentation Decathlon.

    A segmentation is not listed as a `label`: its frames need not be those of the image, or in
    their order.
    """

    def path(item: SeriesView, row: dict[str, str]) -> str:
        return f"{study_folder(item)}/{min(item.files)}" if len(item.files) == 1 else row["path"]

    pairs = list(zip(series, rows, strict=True))
    segmentations: dict[str, list[str]] = {}
    for item, row in pairs:
        for source in item.derived_from if row["modality"] == "SEG" else ():
            segmentations.setdefault(source, []).append(path(item, row))
    splits: dict[str, list[object]] = {split: [] for split in SPLITS}
    for item, row in pairs:
        if item.has_images and item.clinic:
            found = segmentations.get(item.series_uid, [])
            splits[row["split"]].append(
                {"image": path(item, row)}
                | ({"segmentation": found[0]} if len(found) == 1 else {})
                | {name: row[name] for name in ("patient", "series_uid", "modality", "clinic")}
                | {"labels": {key: row[key] for key in keys}}
            )
    return {"name": signed.definition.name, "description": _description(signed), **splits}


def _description(signed: SignedDocuments) -> str:
    return f"Pseudonymised DICOM series, not anonymous. {signed.definition.purpose}".strip()


def _data_type(cells: Iterable[str]) -> str:
    """A column's Croissant type. As text, mlcroissant reads 1 as "1.0" beside an empty cell."""
    values = set(filter(None, cells))
    for name, form in (("sc:Integer", r"-?[0-9]+"), ("sc:Float", r"-?[0-9]+(\.[0-9]+)?")):
        if values and all(re.fullmatch(form, cell(value)) for value in values):
            return name
    return "sc:Text"


def _croissant(
    signed: SignedDocuments, rows: Sequence[dict[str, str]], keys: Sequence[str], table: bytes
) -> object:
    """The data set's description in Croissant 1.0, https://mlcommons.org/croissant/1.0."""
    definition = signed.definition
    releases = [item.release for item in signed.releases]
    newest_us = max((release.at_us for release in releases), default=definition.created_us)
    fields = [
        {
            "@type": "cr:Field", "@id": f"series/{name}", "name": name,
            "dataType": _data_type(row[name] for row in rows),
            "source": {"fileObject": {"@id": "series.csv"}, "extract": {"column": name}},
        }
        for name in (*COLUMNS, *keys)
    ]  # fmt: skip
    return {
        "@context": CONTEXT, "@type": "sc:Dataset", "name": definition.name,
        "conformsTo": "http://mlcommons.org/croissant/1.0", "description": _description(signed),
        "license": f"Not public. Permit: {definition.permit or 'none'}. See README.md.",
        "citeAs": f"meshpacs collection {definition.name} ({signed.id})",
        "datePublished": datetime.fromtimestamp(newest_us / 1e6, UTC).date().isoformat(),
        "version": f"{sum(release.number for release in releases)}.0.0",
        "creator": [{"@type": "sc:Organization", "name": release.clinic} for release in releases],
        "distribution": [
            {
                "@type": "cr:FileObject", "@id": "series.csv", "name": "series.csv",
                "contentUrl": "series.csv", "encodingFormat": "text/csv",
                "sha256": sha256(table).hexdigest(),
            },
            {
                "@type": "cr:FileSet", "@id": "dicom", "name": "dicom",
                "encodingFormat": "application/dicom", "includes": "*/*/*/*/*.dcm",
            },
        ],
        "recordSet": [
            {
                "@type": "cr:RecordSet", "@id": "series", "name": "series",
                "key": {"@id": "series/path"}, "field": fields,
            }
        ],
    }  # fmt: skip


CONTEXT = {
    "@language": "en", "@vocab": "https://schema.org/", "sc": "https://schema.org/",
    "cr": "http://mlcommons.org/croissant/", "rai": "http://mlcommons.org/croissant/RAI/",
    "dct": "http://purl.org/dc/terms/", "conformsTo": "dct:conformsTo",
    "dataType": {"@id": "cr:dataType", "@type": "@vocab"},
    **{name: {"@id": f"cr:{name}", "@type": "@json"} for name in ("data", "examples")},
    **{
        name: f"cr:{name}"
        for name in (
            "citeAs", "column", "extract", "field", "fileObject", "fileProperty", "fileSet",
            "format", "includes", "isLiveDataset", "jsonPath", "key", "md5", "parentField", "path",
            "recordSet", "references", "regex", "repeated", "replace", "separator", "source",
            "subField", "transform", "equivalentProperty", "samplingRate",
        )
    },
}  # fmt: skip
