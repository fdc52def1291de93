"""What devices, routers and workstations send under a known UID, and what becomes of it.

The attribute values are those of pydicom's sample files, whose names stand beside them.
"""

import pytest

from meshpacs.archive.archive import Archive
from meshpacs.archive.writers.instance_writer import AnnouncedInstance
from tests.dataset.small_files import CT, EXPLICIT, dataset, element, part10, take

STUDY = "1.2.3.1"
TEXT_SR = "1.2.840.10008.5.1.4.1.1.88.11"
ROWS, BITS_STORED, PIXEL_SPACING, IMAGER_SPACING = 0x280010, 0x280101, 0x280030, 0x181164


def image(modality, image_type, rows, bits, **others):
    return {"Modality": modality, "ImageType": image_type, "rows": rows, "bits": bits} | others


RADIOGRAPH = image(  # RG3_UNCR.dcm
    "CR", r"ORIGINAL\PRIMARY", 1760, 10,
    AcquisitionDate="19921225", AcquisitionTime="120000.0000",
)  # fmt: skip
PROCESSED = image(  # dicomdirtests/77654033/CR2/6247
    "CR", r"DERIVED\PRIMARY", 16, 12, imager=r"0.1000\0.1000",
    AcquisitionDate="20010101", AcquisitionTime="000009",
)  # fmt: skip
UNDATED = image("CR", r"DERIVED\PRIMARY", 1955, 15, ContentTime="125130")  # RG1_UNCI.dcm
SLICE = image(  # J2K_pixelrep_mismatch.dcm
    "CT", r"ORIGINAL\PRIMARY\AXIAL\NORMAL", 512, 13, spacing=r"0.431\0.431",
    AcquisitionDate="20191019", AcquisitionTime="093606.75", ContentTime="093829.98",
)  # fmt: skip
MR = image("MR", r"DERIVED\SECONDARY\OTHER", 64, 16, spacing=r"0.3125\0.3125")  # MR_small.dcm
STILL = image(  # JPGLosslessP14SV1_1s_1f_8b.dcm
    "US", r"ORIGINAL\PRIMARY\CARDIOLOGY", 768, 8, AcquisitionDateTime="20190124114254"
)
SECONDARY = {"ImageType": r"DERIVED\SECONDARY"}

REPLACES, WAITS, REOPENS, SILENT = "replaces", "waits", "waits and reopens", "changes nothing"

HISTORIES = {
    "a radiograph is flipped": (RADIOGRAPH, {}, REPLACES),
    "it gets the other side's marker": (RADIOGRAPH, {"ImageLaterality": "L"}, REPLACES),
    "it is processed anew": (RADIOGRAPH, {"ImageType": r"DERIVED\PRIMARY"}, REPLACES),
    "it is cropped": (PROCESSED, {"rows": 12}, REPLACES),
    "one without a spacing is cropped": (RADIOGRAPH, {"rows": 1200}, REPLACES),
    "its Content Time is that of the edit": (UNDATED, {"ContentTime": "130502"}, REPLACES),
    "a slice is reconstructed again": (SLICE, {"ContentTime": "101500"}, REPLACES),
    "its time loses the fraction": (SLICE, {"AcquisitionTime": "093606"}, REPLACES),
    "its time loses the day": (SLICE, {"AcquisitionDate": ""}, REPLACES),
    "its field of view is narrowed": (SLICE, {"spacing": r"0.3\0.3"}, REPLACES),
    "an MR that was always secondary is filtered": (MR, {}, REPLACES),
    "a still is annotated, and names its zone": (
        STILL, {"AcquisitionDateTime": "20190124114254.0+0100"}, REPLACES,
    ),
    "a router passes on a copy with 8 bits": (SLICE, {"bits": 8}, WAITS),
    "it passes on a smaller slice": (SLICE, {"rows": 256, "spacing": r"0.862\0.862"}, WAITS),
    "it passes on a smaller radiograph": (PROCESSED, {"rows": 8, "imager": r"0.2\0.2"}, WAITS),
    "it passes on a viewer's preview": (RADIOGRAPH, {"rows": 440, "bits": 8} | SECONDARY, WAITS),
    "it passes on a lossy copy": (STILL, {"LossyImageCompression": "01"}, WAITS),
    "a workstation sends its own version": (SLICE, {"title": "VIEWER"} | SECONDARY, WAITS),
    "a router passes on that version": (RADIOGRAPH, SECONDARY, REOPENS),
    "a second exposure has the UID": (PROCESSED, {"AcquisitionTime": "000017"}, REOPENS),
    "it also has the next number": (
        PROCESSED, {"AcquisitionTime": "000017", "InstanceNumber": "2"}, REOPENS,
    ),
    "the next still has the UID": (STILL, {"AcquisitionDateTime": "20190124114255"}, REOPENS),
    "a flip is taken back": (RADIOGRAPH, {"then": "MODALITY"}, WAITS),
    "a workstation returns the unflipped image": (RADIOGRAPH, {"then": "VIEWER"}, SILENT),
}  # fmt: skip


def send(archive, *, rows, bits, spacing="", imager="", title="MODALITY", **values):
    more = {
        ROWS: ("US", rows.to_bytes(2, "little")),
        BITS_STORED: ("US", bits.to_bytes(2, "little")),
        PIXEL_SPACING: ("DS", spacing.encode()),
        IMAGER_SPACING: ("DS", imager.encode()),
    }
    with archive.write_instance(AnnouncedInstance(CT, "1.2.3", EXPLICIT, title)) as writer:
        writer.write(dataset(PatientID="7", more=more, **values))
        entry = writer.commit().entry
    archive.versions.correct_resent_studies()
    return entry


def report(archive):
    code = element(0x0008_0100, "SH", b"18748-4", EXPLICIT)
    title = {0x0040_A043: ("SQ", b"\xfe\xff\x00\xe0" + len(code).to_bytes(4, "little") + code)}
    values = {"PatientID": "7", "Modality": "SR", "SOPClassUID": TEXT_SR}
    data = dataset(
        "1.9", series="1.9.1", pixels=b"", more=title, CompletionFlag="COMPLETE", **values
    )
    take(archive, part10(data, sop="1.9", sop_class=TEXT_SR))


@pytest.mark.parametrize(("first", "change", "outcome"), HISTORIES.values(), ids=HISTORIES)
def test_only_the_same_exposure_in_full_quality_replaces_an_image(tmp_path, first, change, outcome):
    second = first | {"pixels": b"\4\3\2\1"} | change
    with Archive.open(tmp_path) as archive:
        active = send(archive, **first)
        if title := second.pop("then", ""):
            active = send(archive, **second)
            archive.versions.use(STUDY, newer=True)
            second = first | {"title": title}
        report(archive)
        sent = send(archive, **second)
        assert archive.instance("1.2.3").entry == (sent if outcome == REPLACES else active)
        assert bool(archive.versions.studies_in_conflict()) == (outcome != SILENT)
        assert bool(archive.reopening_images(STUDY)) == (outcome == REPLACES)
        assert bool(archive.waiting_versions(STUDY)) == (outcome == REOPENS)
