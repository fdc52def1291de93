"""Data sets can grow: a key gives what it has given in earlier releases."""

from tests.deidentification.samples import cleaned, image

KEYWORDS = "PatientID", "StudyDate", "AcquisitionDateTime", "SOPInstanceUID", "FrameOfReferenceUID"

WRITTEN_BY_0_3_0 = [
    [
        "GXGLM6BWCN7OKQH3",
        "20221004",
        "20220920093000",
        "2.25.103429128463380959819531674810599372098",
        "2.25.3800823814061210528371009114905647100",
    ],
    [
        "CQCKZSH3GHWLHSH4",
        "20210712",
        "20210628093000",
        "2.25.268536909805460853263684757222050587847",
        "2.25.216023038005867316279374633712799637451",
    ],
]


def test_a_key_gives_the_pseudonyms_shifts_and_uids_of_0_3_0():
    data = image(
        StudyDate="20240115", AcquisitionDateTime="20240101093000", FrameOfReferenceUID="1.9.7"
    )
    copies = [cleaned(data, key=key) for key in (bytes(32), bytes(range(32)))]
    assert [[copy.get(each) for each in KEYWORDS] for copy in copies] == WRITTEN_BY_0_3_0
