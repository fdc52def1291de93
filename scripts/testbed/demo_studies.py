"""The demo's clinics and studies: a generated head CT, and samples with invented patients."""

import warnings
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from importlib.util import find_spec
from pathlib import Path

import data_store
import pydicom
from pydicom.uid import generate_uid

CLINICS = HARBOUR, HILLSIDE, LAKESIDE, OLD_TOWN, RIVERSIDE, PARKVIEW, WESTGATE = (
    "Harbour Radiology", "Hillside Practice", "Lakeside Hospital", "Old Town Clinic",
    "Riverside Imaging", "Parkview Clinic", "Westgate MRI",
)  # fmt: skip

LINKS = (
    (HARBOUR, HILLSIDE), (HARBOUR, RIVERSIDE),
    (HILLSIDE, PARKVIEW), (HILLSIDE, WESTGATE), (RIVERSIDE, WESTGATE), (RIVERSIDE, OLD_TOWN),
    (PARKVIEW, LAKESIDE), (OLD_TOWN, LAKESIDE),
)  # fmt: skip
"""The overlay. Lakeside is three hops from Harbour, and the mesh stays connected without any one
clinic. Left to themselves, so few nodes would all link with each other."""

HEAD = "Generated head" if find_spec("numpy") else "Head"
"""The phantom needs numpy, which Wine 8 cannot load."""

SAMPLES = {
    "Head": "693_UNCR",
    "Abdomen, portal venous": "explicit_VR-UN",
    "Liver": "MR-SIEMENS-DICOM-WithOverlays",
    "Shoulder": "MR2_J2KR",
    "Chest PA": "RG1_J2KI",
    "Lower leg": "RG3_J2KI",
    "Lymph nodes, Doppler": "US1_J2KR",
    "Echocardiography": "examples_ybr_color",
    "Bone scan": "JPEG-LL",
    "Resting ECG": "waveform_ecg",
}
"""By Study Description."""

NOW = datetime.now(UTC).astimezone()

REFERRERS = "Brandt^Eva", "Osei^Daniel", "Novak^Petra"


@dataclass(frozen=True)
class DemoStudy:
    clinic: str
    days_ago: int
    name: str
    born: str
    sex: str
    description: str

    @property
    def uid(self) -> str:
        return self.uid_of("study")

    @property
    def patient_id(self) -> str:
        """Each clinic has its own."""
        return str(int(self.born) * (CLINICS.index(self.clinic) + 7) % 899_999 + 100_000)

    def uid_of(self, what: str) -> str:
        return generate_uid(entropy_srcs=[repr(self), what])


CURRENT = DemoStudy(HARBOUR, 0, "Müller^Jonas", "19490312", "M", HEAD)
PRIOR = DemoStudy(LAKESIDE, 212, "Mueller^Jonas", "19490312", "M", HEAD)
RARE = DemoStudy(LAKESIDE, 3, "Dubois^Henri", "19550209", "M", "Bone scan")
"""Nobody opens it, unlike `PRIOR`."""

TUMOUR_MM = {CURRENT: 30, PRIOR: 17}

PRIOR_REPORT = (
    f"Findings: a round lesion of {TUMOUR_MM[PRIOR]} mm.\n\n"
    "Impression: suspected tumour. Follow-up CT in six months.\n\n"
    "This report is an invented example."
)

STUDIES = (
    CURRENT,
    PRIOR,
    DemoStudy(HILLSIDE, 430, "Müller^Jonas", "19490312", "M", "Resting ECG"),
    DemoStudy(HARBOUR, 0, "Okafor^Grace", "19710825", "F", "Chest PA"),
    DemoStudy(HARBOUR, 1, "Lindqvist^Erik", "19680104", "M", "Liver"),
    DemoStudy(RIVERSIDE, 95, "Lindqvist^Erik", "19680104", "M", "Abdomen, portal venous"),
    DemoStudy(HILLSIDE, 1, "Rossi^Chiara", "19851130", "F", "Echocardiography"),
    DemoStudy(HILLSIDE, 1, "Rossi^Chiara", "19851130", "F", "Resting ECG"),
    DemoStudy(WESTGATE, 2, "Yılmaz^Emre", "19920617", "M", "Shoulder"),
    RARE,
    DemoStudy(OLD_TOWN, 2, "Kowalska^Zofia", "20090721", "F", "Lower leg"),
    DemoStudy(PARKVIEW, 5, "Tanaka^Haruto", "19780403", "M", "Lymph nodes, Doppler"),
    DemoStudy(RIVERSIDE, 4, "García^Lucía", "19630915", "F", "Chest PA"),
)

SCHEDULED = {
    "MR": DemoStudy(HARBOUR, 0, "Yılmaz^Emre", "19920617", "M", "Shoulder, follow-up"),
    "CT": DemoStudy(HARBOUR, 0, "Lindqvist^Erik", "19680104", "M", "Abdomen"),
}
"""Today's worklist, by modality."""


def write_studies(clinic: str, folder: Path) -> None:
    """Write a clinic's studies."""
    folder.mkdir(parents=True)
    roots = Path(pydicom.__file__).parent / "data", Path(data_store.__file__).parent
    files = {path.stem: path for root in roots for path in root.rglob("*.dcm")}
    for number, study in enumerate(STUDIES):
        if study.clinic == clinic and study.description not in SAMPLES:
            from testbed.head_phantom import head_ct

            for data in head_ct(TUMOUR_MM[study], seed=number):
                _describe(data, study, number, f"instance {data.InstanceNumber}")
                data.SeriesDescription = "Phantom, axial"
                data.FrameOfReferenceUID = CURRENT.uid_of("frame")  # so both scroll together
                file = folder / f"{number}-{data.InstanceNumber}.dcm"
                data.save_as(file, enforce_file_format=True)
        elif study.clinic == clinic:
            with warnings.catch_warnings(action="ignore"):  # some samples are unusual
                data = pydicom.dcmread(files[SAMPLES[study.description]])
                _describe(data, study, number, "instance")
                data.save_as(folder / f"{number}.dcm")


def _describe(data: pydicom.Dataset, study: DemoStudy, number: int, instance: str) -> None:
    data.remove_private_tags()
    del data[0x0010_0000:0x0010_FFFF]
    when = NOW - timedelta(study.days_ago, minutes=5 + 7 * number)
    if study.days_ago:
        when = when.replace(hour=8 + 5 * number % 9)
    for prefix in ("Study", "Series", "Acquisition", "Content"):
        data.update({f"{prefix}Date": f"{when:%Y%m%d}", f"{prefix}Time": f"{when:%H%M}00"})
    data.update(
        {
            "SpecificCharacterSet": "ISO_IR 192",
            "PatientName": study.name,
            "PatientID": study.patient_id,
            "PatientBirthDate": study.born,
            "PatientSex": study.sex,
            "InstitutionName": study.clinic,
            "ReferringPhysicianName": REFERRERS[number % len(REFERRERS)],
            "AccessionNumber": f"A{when:%y}{4100 + 13 * number}",
            "StudyDescription": study.description,
            "SeriesDescription": study.description,
            "StudyInstanceUID": study.uid,
            "SeriesInstanceUID": study.uid_of("series"),
            "SOPInstanceUID": study.uid_of(instance),
        }
    )
    data.file_meta.MediaStorageSOPInstanceUID = data.SOPInstanceUID
