"""Random patients at several clinics, and random C-FIND queries with their correct answers.

Everything follows from a seed. The answers are computed with pydicom and `reference_matching.py`.

Each clinic numbers its patients from one, so several patients have the same PatientID. Only some
files name its issuer; for others it is the clinic that received them first. Another clinic may have
a copy of a study or of a part of it: imported, if the files name the issuer, otherwise fetched.
"""

import io
import random
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from pydicom.dataset import Dataset, FileDataset, FileMetaDataset
from pydicom.uid import UID, ExplicitVRLittleEndian

from meshpacs.dataset.attributes import Level, Value, attribute_by_keyword
from tests.query.reference_matching import stored, verdict

ROOT = "1.2.826.0.1.55"
STUDIES = 3
NAMES = (
    ("ISO_IR 100", "Müller^Änne"),
    ("ISO_IR 100", "Muller^Anton"),
    ("ISO_IR 192", "Yamada^Tarou=山田^太郎=やまだ^たろう"),
    ("ISO_IR 144", "Люкceмбypг^Иван"),
    ("ISO_IR 100", "Meier^Hans^^Dr."),
    ("ISO_IR 100", "meier^hanna"),
)
WORDS = ("Abdomen", "Abdomen mit KM", "Thorax", "Knie links", "Schädel")
MODALITIES = ("CT", "MR", "SR", "US")


@dataclass(frozen=True, slots=True)
class Known:
    """One instance."""

    truth: Dataset
    """The data set with the issuer of its PatientID, as answers have it."""
    file: bytes
    home: int
    """The clinic that received it first."""
    imported: tuple[int, ...]
    """Other clinics that imported it."""
    fetched: tuple[int, ...]
    """Other clinics that fetched its study."""


def issuer_of(clinic: int) -> str:
    """The default issuer in a clinic's configuration."""
    return f"CLINIC{clinic}"


def made(seed: int, patients: int, clinics: int) -> Iterator[Known]:
    """Generate patients with three studies each, of one to three series with one to three
    instances."""
    chance = random.Random(f"{seed} patients")
    for p in range(patients):
        charset, name = NAMES[p % len(NAMES)]
        home, says = p % clinics, p % 3 == 0
        for t in range(STUDIES):
            study = f"{ROOT}.{p}.{t}"
            of_study = {
                "SpecificCharacterSet": charset,
                "PatientName": name,
                "PatientID": f"P{p // clinics}",
                "PatientSex": "FMO"[p % 3],
                "PatientBirthDate": f"19{50 + p % 50}0{p % 9 + 1}15",
                "StudyInstanceUID": study,
                "StudyDate": f"20{20 + t}0{p % 9 + 1}{10 + p % 15 + t}",
                "StudyTime": f"{8 + p % 12:02}{t}500",
                "AccessionNumber": f"A{p}{t}",
                "StudyDescription": chance.choice(WORDS[: 4 if charset != "ISO_IR 100" else 5]),
            }
            series = chance.randint(1, 3)
            other = (home + 1 + t) % clinics
            for s in range(series):
                of_series = {
                    "SeriesInstanceUID": f"{study}.{s}",
                    "SeriesNumber": str(s + 1),
                    "Modality": chance.choice(MODALITIES),
                    "SeriesDescription": chance.choice(WORDS[:4]),
                }
                step = Dataset()
                step.ScheduledProcedureStepID = f"S{chance.randint(1, 4)}"
                shared = other != home and says and (t == 0 or s == series - 1)
                copied = other != home and not says and t == 0
                for i in range(chance.randint(1, 3)):
                    data = Dataset()
                    for keyword, value in (of_study | of_series).items():
                        setattr(data, keyword, value)
                    data.RequestAttributesSequence = [step]
                    data.SOPClassUID = "1.2.840.10008.5.1.4.1.1.7"
                    data.SOPInstanceUID = f"{study}.{s}.{i}"
                    data.InstanceNumber = str(i + 1)
                    if says:
                        data.IssuerOfPatientID = issuer_of(home)
                    file = file_of(data)
                    data.IssuerOfPatientID = issuer_of(home)
                    yield Known(
                        data, file, home, (other,) if shared else (), (other,) if copied else ()
                    )


def file_of(data: Dataset) -> bytes:
    """Encode a data set as a DICOM file."""
    meta = FileMetaDataset()
    meta.MediaStorageSOPClassUID = UID(data.SOPClassUID)
    meta.MediaStorageSOPInstanceUID = UID(data.SOPInstanceUID)
    meta.TransferSyntaxUID = ExplicitVRLittleEndian
    out = io.BytesIO()
    FileDataset("", data, file_meta=meta, preamble=b"\0" * 128).save_as(
        out, enforce_file_format=True
    )
    return out.getvalue()


# ---------------------------------------------------------------- queries

MATCHED = {
    Level.PATIENT: ("PatientName", "PatientSex", "PatientBirthDate", "PatientID"),
    Level.STUDY: (
        "PatientName", "PatientID", "StudyDate", "StudyTime", "AccessionNumber",
        "StudyDescription", "StudyInstanceUID", "ModalitiesInStudy", "IssuerOfPatientID",
    ),
    Level.SERIES: (
        "Modality", "SeriesNumber", "SeriesDescription", "SeriesInstanceUID",
        "RequestAttributesSequence",
    ),
    Level.IMAGE: ("InstanceNumber", "SOPInstanceUID", "SOPClassUID"),
}  # fmt: skip

UNIQUE_NAMES = {
    Level.PATIENT: "PatientID",
    Level.STUDY: "StudyInstanceUID",
    Level.SERIES: "SeriesInstanceUID",
    Level.IMAGE: "SOPInstanceUID",
}

COUNTS: Mapping[Level, Mapping[str, str]] = {
    Level.PATIENT: {
        "NumberOfPatientRelatedStudies": "StudyInstanceUID",
        "NumberOfPatientRelatedInstances": "SOPInstanceUID",
    },
    Level.STUDY: {
        "NumberOfStudyRelatedSeries": "SeriesInstanceUID",
        "NumberOfStudyRelatedInstances": "SOPInstanceUID",
    },
    Level.SERIES: {"NumberOfSeriesRelatedInstances": "SOPInstanceUID"},
    Level.IMAGE: {},
}
"""Counts at each level, and the unique key of what is counted."""

STEP = "ScheduledProcedureStepID"
"""The key inside an item of Request Attributes Sequence."""

Answer = dict[str, tuple[int, ...]]
"""Counts of each match by its unique key, which for patients includes the issuer."""


@dataclass(frozen=True, slots=True)
class Question:
    """One query and its correct answer."""

    level: Level
    asker: int
    """The clinic whose node gets the query."""
    keys: Mapping[str, str]
    right: Answer

    def __str__(self) -> str:
        keys = ", ".join(f"{keyword}={key}" for keyword, key in self.keys.items())
        return f"{self.level} at clinic {self.asker}: {keys}"


class Questions:
    """Generates queries for the given instances."""

    def __init__(self, seed: int, known: Sequence[Known], clinics: int) -> None:
        """Count the content of every patient, study and series."""
        self._seed = seed
        self._clinics = clinics
        self._files = [one.truth for one in known]
        self._modalities: dict[str, set[str]] = {}
        self._inside: dict[tuple[Level, str], dict[str, set[str]]] = {}
        for data in self._files:
            study = str(data.StudyInstanceUID)
            self._modalities.setdefault(study, set()).add(str(data.Modality))
            for level in Level:
                counted = self._inside.setdefault((level, _name(level, data)), {})
                for keyword in COUNTS[level].values():
                    counted.setdefault(keyword, set()).add(str(getattr(data, keyword)))
        self._read: dict[tuple[int, str], list[str]] = {}

    def question(self, number: int) -> Question:
        """The query with this number. It depends only on seed and number."""
        chance = random.Random(f"{self._seed} {number}")
        level = list(Level)[number % 4]
        asker = chance.randrange(self._clinics)
        target = chance.choice(self._files)
        keys: dict[str, str] = {}
        if level in (Level.SERIES, Level.IMAGE):
            keys["StudyInstanceUID"] = str(target.StudyInstanceUID)
        if level is Level.IMAGE:
            keys["SeriesInstanceUID"] = str(target.SeriesInstanceUID)
        for keyword in chance.sample(MATCHED[level], chance.randint(1, 2)):
            source = target if chance.random() < 0.8 else chance.choice(self._files)
            keys[keyword] = self._key(chance, keyword, chance.choice(self._values(source, keyword)))
        if level is Level.PATIENT and chance.random() < 0.7:
            issuer = str(target.IssuerOfPatientID)
            keys["IssuerOfPatientID"] = chance.choice([issuer, issuer, "CLINIC*", f"?{issuer[1:]}"])
        asked = dict(keys)
        if level is Level.PATIENT and "IssuerOfPatientID" not in keys:
            asked["IssuerOfPatientID"] = issuer_of(
                asker
            )  # without issuer, that of this clinic is meant
        found = {
            _name(level, data): None
            for data in self._files
            if all(self._judged(data, *key) for key in asked.items())
        }
        right = {name: self._counts(level, name) for name in found}
        return Question(level, asker, keys, right)

    def _counts(self, level: Level, name: str) -> tuple[int, ...]:
        inside = self._inside[level, name]
        return tuple(len(inside[keyword]) for keyword in COUNTS[level].values())

    def _values(self, data: Dataset, keyword: str) -> list[str]:
        """Values of an attribute, also of computed ones and of those in items."""
        if keyword == "ModalitiesInStudy":
            return sorted(self._modalities[str(data.StudyInstanceUID)])
        if keyword == "RequestAttributesSequence":
            return [str(step.ScheduledProcedureStepID) for step in data.RequestAttributesSequence]
        key = (id(data), keyword)
        if key not in self._read:
            known = attribute_by_keyword(keyword)
            assert known is not None
            self._read[key] = stored(data, known.tag)
        return self._read[key]

    def _key(self, chance: random.Random, keyword: str, value: str) -> str:
        """A key that this value may match: the value itself, with wild cards, or a range."""
        known = attribute_by_keyword(keyword)
        assert known is not None
        if known.vr in {"DA", "TM"}:
            return chance.choice([value, f"{value}-", f"-{value}", f"{value}-{value}"])
        if known.vr == "UI":
            other = self._values(chance.choice(self._files), keyword)[0]
            return chance.choice([value, f"{value}\\{other}"])
        if known.vr == "IS":
            return value
        part = value.split("=", maxsplit=1)[0] if known.vr == "PN" else value
        at = chance.randint(0, len(part) - 1)
        forms = [part, f"{part[:at]}*", f"*{part[at:]}", f"{part[:at]}?{part[at + 1 :]}", "*", ""]
        if known.vr == "PN":
            forms += [part.upper(), f"{part.lower()[:4]}*", *value.split("=")]
        return chance.choice(forms)

    def _judged(self, data: Dataset, keyword: str, key: str) -> bool:
        known = attribute_by_keyword(keyword)
        assert known is not None
        if not key.strip("*"):
            return True
        vr = "SH" if known.vr == "SQ" else known.vr
        return verdict(vr, key.split("\\"), self._values(data, keyword))


def _name(level: Level, data: Dataset) -> str:
    unique = str(getattr(data, UNIQUE_NAMES[level]))
    return f"{unique} {data.IssuerOfPatientID}" if level is Level.PATIENT else unique


# ---------------------------------------------------------------- queries for meshpacs


def tags(asked: Question) -> list[tuple[int, Value]]:
    """The keys of a query, including requested ones without a value."""
    found: dict[int, Value] = {}
    for keyword, key in (_shown(asked.level) | dict(asked.keys)).items():
        known = attribute_by_keyword(keyword)
        assert known is not None
        values: Value = tuple(key.split("\\")) if key else ()
        found[known.tag] = ({0x0040_0009: values},) if known.vr == "SQ" else values
    return sorted(found.items())


def _shown(level: Level) -> dict[str, str]:
    """The return keys. Below the patient's level, they ask for the patients of all issuers."""
    issuers = "" if level is Level.PATIENT else "?*"
    return dict.fromkeys((UNIQUE_NAMES[level], *COUNTS[level]), "") | {"IssuerOfPatientID": issuers}


# ---------------------------------------------------------------- queries for findscu of DCMTK


def words(asked: Question) -> list[str]:
    """The arguments of findscu for a query."""
    root = "-P" if asked.level is Level.PATIENT else "-S"
    keys = {"SpecificCharacterSet": "ISO_IR 192", "QueryRetrieveLevel": asked.level.value}
    found = [root]
    for keyword, key in (keys | _shown(asked.level) | dict(asked.keys)).items():
        name = f"{keyword}[0].{STEP}" if keyword == "RequestAttributesSequence" else keyword
        found += ["-k", f"{name}={key}"]
    return found


def read_answer(level: Level, said: str) -> list[tuple[str, tuple[int, ...]]]:
    """Parse the rows in the output of `findscu -v` or `-d`."""
    rows = re.split(r"Find Response:? \d+", said)[1:]

    def value(row: str, keyword: str) -> str:
        found = re.search(rf"\[(.*?)\].*{keyword}\b", row)
        return found[1].strip(" \0") if found else ""

    def name(row: str) -> str:
        unique = value(row, UNIQUE_NAMES[level])
        return f"{unique} {value(row, 'IssuerOfPatientID')}" if level is Level.PATIENT else unique

    return [
        (name(row), tuple(int(value(row, keyword) or -1) for keyword in COUNTS[level]))
        for row in rows
    ]


# ---------------------------------------------------------------- queries for DICOMweb


def web_search(asked: Question) -> tuple[str, dict[str, Any]]:
    """The method of `dicomweb-client` and its options. There is none for patients."""
    names = {Level.STUDY: "studies", Level.SERIES: "series", Level.IMAGE: "instances"}
    options: dict[str, Any] = {"fields": [*COUNTS[asked.level]], "limit": 3, "get_remaining": True}
    keys = dict(asked.keys)
    for name, keyword in (
        ("study_instance_uid", "StudyInstanceUID"),
        ("series_instance_uid", "SeriesInstanceUID"),
    ):
        if keyword != UNIQUE_NAMES[asked.level] and "\\" not in keys.get(keyword, "\\"):
            options[name] = keys.pop(keyword)
    options["search_filters"] = {
        f"{keyword}.{STEP}" if keyword == "RequestAttributesSequence" else keyword: key.replace(
            "\\", ","
        )
        for keyword, key in keys.items()
    }
    return f"search_for_{names[asked.level]}", options


def read_matches(
    level: Level, matches: Sequence[Mapping[str, Any]]
) -> list[tuple[str, tuple[int, ...]]]:
    """Unique key and counts of each match in DICOM JSON."""

    def value(match: Mapping[str, Any], keyword: str) -> Any:
        known = attribute_by_keyword(keyword)
        assert known is not None
        return match[f"{known.tag:08X}"]["Value"][0]

    return [
        (value(match, UNIQUE_NAMES[level]), tuple(value(match, each) for each in COUNTS[level]))
        for match in matches
    ]


def difference(asked: Question, rows: Sequence[tuple[str, tuple[int, ...]]]) -> str:
    """What is wrong with these rows; empty if they are correct."""
    got = dict(rows)
    if len(got) != len(rows):
        return f"{asked}: a match is repeated in {rows}"
    return "" if got == asked.right else f"{asked}: {got} instead of {asked.right}"
