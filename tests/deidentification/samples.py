"""Generated instances, and the de-identifier without its process."""

import io

import pydicom
from pydicom import uid
from pydicom.dataset import Dataset, FileMetaDataset

from meshpacs.common.patient_id import PatientId
from meshpacs.dataset.part10 import read_file_meta
from meshpacs.deidentification.instance import clean, inspect
from meshpacs.deidentification.jobs import Cleaning, Inspection
from meshpacs.transcoding.transfer_syntax import check_size

KEY = bytes(range(32))
PATIENT = PatientId("K-4711", "")

ULTRASOUND = {"SOPClassUID": uid.UltrasoundImageStorage, "Modality": "US"}


def item(**values):
    data = Dataset()
    data.update(values)
    return data


def image(sop="1.9.1.1", syntax=uid.ExplicitVRLittleEndian, **values):
    """A CT slice of 8 by 8 pixels. Its UID is that of its series and study, and more."""
    series = sop.rpartition(".")[0]
    data = item(
        SpecificCharacterSet="ISO_IR 192", SOPClassUID=uid.CTImageStorage, SOPInstanceUID=sop,
        SeriesInstanceUID=series, StudyInstanceUID=series.rpartition(".")[0], Modality="CT",
        ImageType=["ORIGINAL", "PRIMARY", "AXIAL"], PatientName="Größmann^Li", PatientID="K-4711",
        PatientBirthDate="19610203", StudyDate="20240301", SeriesDescription="Thorax nativ",
        Rows=8, Columns=8, BitsAllocated=16, BitsStored=12, HighBit=11, PixelRepresentation=0,
        SamplesPerPixel=1, PhotometricInterpretation="MONOCHROME2", PixelData=b"\x01\x02" * 64,
    )  # fmt: skip
    data.update(values)
    data.file_meta = FileMetaDataset()
    data.file_meta.TransferSyntaxUID = syntax
    return data


def as_file(data):
    pydicom.dcmwrite(file := io.BytesIO(), data, enforce_file_format=True)
    return file.getvalue()


def _parts(data):
    file = data if isinstance(data, bytes) else as_file(data)
    meta = read_file_meta(file, whole=True)
    return file[meta.offset :], meta.transfer_syntax


def inspected(data):
    data_set, syntax = _parts(data)
    return inspect(data_set, Inspection(syntax, "latin_1"), check_size)


def cleaned_file(data, key=KEY, **options):
    data_set, syntax = _parts(data)
    return clean(data_set, Cleaning(syntax, "latin_1", key, PATIENT, **options), check_size)


def read(file):
    return pydicom.dcmread(io.BytesIO(file))


def cleaned(data, **options):
    return read(cleaned_file(data, **options))
