"""The vendors' values that converters need stay, and nothing passes in their place."""

import gzip
import random
import struct
from contextlib import suppress

import pytest
from pydicom import uid
from pydicom.valuerep import DT

from meshpacs.dataset.encoding import write_element
from meshpacs.deidentification.vendors.lists import lists
from meshpacs.deidentification.vendors.values import BINARY
from tests.deidentification.samples import as_file, cleaned, cleaned_file, image, inspected, item

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")  # pydicom warns of odd values

CSA = 0x29, "SIEMENS CSA HEADER"
GE_SERIES = 0x25, "GEMS_SERS_01"
PATIENT_ID = "83641"
PLANTED = (
    "Wendelin", "WENDELIN", "GROSSMANN^LI", "19610203", "20230917", "610203", "03.02.1961",
    "1961-02-03", "1961.0203", "0.19610203", PATIENT_ID, "7395128", "4930817265",
)  # fmt: skip


def mr(**values):
    return image(SOPClassUID=uid.MRImageStorage, Modality="MR", PatientID=PATIENT_ID, **values)


def add(data, group, creator, number, vr, value):
    data.private_block(group, creator, create=True).add_new(number, vr, value)
    return data


def csa(entries, generation=2):
    excess = len(next(iter(entries.values()))) if generation == 1 else 0
    raw = b"SV10\4\3\2\1" * (generation - 1) + struct.pack("<2L", len(entries), 77)
    for name, items in entries.items():
        raw += struct.pack("<64sL4s3L", f"{name}\0Wendelin".encode(), 1, b"LO", 19, len(items), 77)
        for text in items:
            size = len(text) + 1
            raw += struct.pack("<4L", size + excess, size * (generation - 1), 77, 0)
            raw += text.encode() + bytes(1 + -size % 4)
    return raw


def entries_of(raw):
    at, entries = 16, {}
    for _ in range(raw[8]):
        name, count = struct.unpack_from("<64s12xL", raw, at)
        at, items = at + 84, entries.setdefault(name.rstrip(b"\0").decode(), [])
        for _ in range(count):
            (size,) = struct.unpack_from("<4xL", raw, at)
            items += [raw[at + 16 : at + 15 + size].decode()] * bool(size)
            at += 16 + size + -size % 4
    assert at == len(raw)
    return entries


def ascconv(*lines):
    return "\n".join(["", "### ASCCONV BEGIN ###", *lines, "### ASCCONV END ###", ""])


def ge_protocol(*lines):
    packed = gzip.compress("\n".join(lines).encode(), mtime=0)
    return struct.pack("<L", len(packed)) + packed


@pytest.mark.parametrize("generation", [1, 2])
def test_a_csa_header_is_built_anew_from_the_listed_entries(generation):
    needed = {"B_value": ["1000"], "MosaicRefAcqTimes": ["0.0", "72.50000001"], "B_matrix": []}
    protocol = "<Wendelin>" + ascconv(
        'tProtocolName = ""Wendelin""',
        'tSequenceFileName\t = \t""%CustomerSeq%\\wendelin_ep2d_bold""',
        "sSliceArray.ucMode = 0x4  # Wendelin",
        "alTR[0] = 2500000",
        "alTR[19610203] = 1",
    )
    header = csa(needed | {"UsedPatientWeight": ["70"], "MrProtocol": [protocol]}, generation)
    data = add(mr(), *CSA, 0x10, "OB", header)
    new = ascconv(
        'tSequenceFileName = ""%CustomerSeq%\\X_ep2d_bold""',
        "sSliceArray.ucMode = 0x4",
        "alTR[0] = 2500000",
    )
    assert entries_of(cleaned(data)[0x0029_1010].value) == needed | {"MrProtocol": [new]}
    assert not inspected(data).series.missing


@pytest.mark.parametrize(("version", "at"), [(24, 0x30), (26.002, 0x7C)])
def test_ge_keeps_slice_order_polarity_and_b_value(version, at):
    user = bytearray(b"Wendelin" * 200)
    struct.pack_into("<H18xf", user, 24, 44, version)
    user[44 + at] = 0xFF
    block = ge_protocol('SEDESC "Wendelin"', 'SLICEORDER "1"', 'IOPT "EPI, FMRI"')
    data = add(mr(), *GE_SERIES, 0x1B, "OB", block)
    add(data, 0x43, "GEMS_PARM_01", 0x2A, "OB", bytes(user))
    copy = cleaned(add(data, 0x43, "GEMS_PARM_01", 0x39, "IS", [1000001500, 8, 19610203, 0]))
    assert gzip.decompress(copy[0x0025_101B].value[4:]) == b'\nSLICEORDER "1"\nIOPT "EPI, FMRI"\n'
    new = copy[0x0043_102A].value
    assert (new[new[24] :][:4], new[new[24] + at]) == (user[44:48], 4)
    assert len(new.replace(b"\0", b"")) <= 8
    assert copy[0x0043_1039].value == [1000001500, 8, 0, 0]


@pytest.mark.parametrize("is_undefined", [False, True])
@pytest.mark.parametrize(
    "syntax", [uid.ExplicitVRLittleEndian, uid.ImplicitVRLittleEndian, uid.ExplicitVRBigEndian]
)
@pytest.mark.parametrize(
    ("group", "outer", "inner"),
    [
        (0x2005, ("Philips MR Imaging DD 005", 0x0F), ("PHILIPS MR IMAGING DD 001", 0x0E, "FL")),
        (0x0021, ("SIEMENS MR SDI 02", 0xFE), ("SIEMENS MR SDI 02", 0x04, "DS")),
        (0x0065, ("Image Private Header", 0x51), ("Image Private Header", 0x09, "FD")),
    ],
)
def test_a_listed_sequence_is_cleaned_in_a_moved_block(group, outer, inner, syntax, is_undefined):
    frame = add(item(EchoTime=30, OperatorsName="Wendelin"), group, *inner, 0.4375)
    data = add(mr(syntax=syntax), group, "Wendelin", outer[1], "SQ", [frame])
    tag = group, 0x1100 | outer[1]
    add(data, group, *outer, "SQ", [frame])[tag].is_undefined_length = is_undefined
    (new,) = cleaned(data)[tag].value
    assert (new.EchoTime, new.private_block(group, inner[0])[inner[1]].value) == (30, 0.4375)
    assert b"Wendelin" not in cleaned_file(data)


def test_a_number_that_philips_has_not_set_is_no_loss():
    data = add(mr(), 0x2005, "Philips MR Imaging DD 001", 0xB0, "FL", 1.7e38)
    assert not inspected(data).series.missing


def test_the_bandwidth_of_uih_needs_no_creator():
    data = mr(Manufacturer="UIH")
    data.add_new(0x0019_1028, "FD", 37.6)
    assert cleaned(data)[0x0019_1028].value == 37.6


def test_the_gradient_of_canon_stays_without_the_rest_of_the_comment():
    gradient = "b=1500(-0.445,0.000,0.895)"
    assert cleaned(mr(ImageComments=f"{gradient} Wendelin")).ImageComments == f"{gradient} X"
    assert "1961" not in cleaned(mr(ImageComments="b=19610203(0,0,1)")).ImageComments


def with_raw(file, group, creator, number, raw):
    """The file with a private value that pydicom would refuse to write."""
    file += write_element(group << 16 | 0x10, "LO", creator.encode(), explicit=True)
    return file + write_element(group << 16 | 0x1000 | number, "UN", raw, explicit=True)


@pytest.mark.parametrize("planted", PLANTED)
def test_no_listed_attribute_passes_a_name_date_or_id(planted):
    file = as_file(mr())
    for (group, creator), rules in lists().private.items():
        for number, rule in rules.items():
            forms = [planted.encode()]
            with suppress(KeyError, ValueError, struct.error):
                forms.append(struct.pack(BINARY[rule.vr], int(planted)))
            for raw in forms:
                copy = cleaned_file(with_raw(file, group, creator, number, raw))
                assert raw not in copy, (creator, number)


@pytest.mark.parametrize("planted", PLANTED)
def test_no_listed_entry_passes_a_name_date_or_id(planted):
    protocol = ascconv(*(f"{key.replace('[]', '[0]')} = {planted}" for key in lists().ascconv))
    data = add(mr(), *CSA, 0x10, "OB", csa({name: [planted] for name in lists().csa}))
    add(data, *CSA, 0x20, "OB", csa({"MrPhoenixProtocol": [protocol]}))
    block = ge_protocol(*(f'{key} "{planted}"' for key in lists().ge_protocol))
    add(data, *GE_SERIES, 0x1B, "OB", block)
    unpacked = gzip.decompress(cleaned(data)[0x0025_101B].value[4:])
    assert planted.encode() not in cleaned_file(data) + unpacked
    assert {"diffusion", "slice_timing", "readout"} < set(inspected(data).series.missing)


@pytest.mark.parametrize(
    ("place", "raw", "missing"),
    [
        ((*CSA, 0x20), csa({"B_value": ["1000"]})[:-6], "slice_timing readout"),
        ((*GE_SERIES, 0x1B), ge_protocol("<?xml?>"), "slice_timing phase_encoding"),
        ((*GE_SERIES, 0x1B), ge_protocol('A "1"' * 500_000), "slice_timing phase_encoding"),
        ((0x65, "Image Private Header", 0x51), b"\xfe\xff\0\xe0cut!", "geometry slice_timing"),
        ((0x19, "SIEMENS MR HEADER", 0x0E), bytes(32), "diffusion"),
        ((0x19, "ACME", 0x0C), b"1000", "unknown"),
    ],
    ids=["cut", "xml", "huge", "items", "count", "creator"],
)
def test_a_value_that_cannot_be_read_is_dropped_and_reported(place, raw, missing):
    file = with_raw(as_file(mr()), *place, raw)
    assert inspected(file).series.missing == tuple(missing.split())
    assert not any(each.is_private for each in cleaned(file))
    assert not inspected(with_raw(as_file(image()), *place, raw)).series.missing


def test_no_damage_to_a_csa_header_loses_the_instance_or_passes_text():
    file, chance = as_file(mr()), random.Random(0)
    header = csa({"B_value": ["5"], "Name": ["Wendelin"], "MrProtocol": [ascconv("alTE[0] = 1")]})
    for at in range(len(header)):
        damaged = header[:at] + chance.randbytes(1) + header[at + 1 :]
        assert b"endeli" not in cleaned_file(with_raw(file, *CSA, 0x10, damaged))


def suv(data, tag):
    """The SUV by body weight of a stored value of 1, as QIBA computes it."""
    if data.Units == "CNTS":
        return data.RescaleSlope * data[tag].value
    (drug,) = data.RadiopharmaceuticalInformationSequence
    waited = DT(data[tag].value) - DT(drug.RadiopharmaceuticalStartDateTime)
    dose = drug.RadionuclideTotalDose * 2 ** (-waited.total_seconds() / drug.RadionuclideHalfLife)
    return data.RescaleSlope * data.PatientWeight * 1000 / dose


@pytest.mark.parametrize("syntax", [uid.ExplicitVRLittleEndian, uid.ImplicitVRLittleEndian])
@pytest.mark.parametrize(
    ("units", "private"),
    [
        ("BQML", (0x0071, "SIEMENS MED PT", 0x22, "DT", "20240301002500.000000")),
        ("BQML", (0x0009, "GEMS_PETD_01", 0x0D, "DT", "20240301002500.00")),
        ("CNTS", (0x7053, "Philips PET Private Group", 0x00, "DS", "0.000551")),
    ],
)
def test_suv_is_the_same_after_an_injection_before_midnight(units, private, syntax):
    drug = item(
        RadiopharmaceuticalStartDateTime="20240229233000",
        RadionuclideTotalDose=312456789,
        RadionuclideHalfLife=6586.2,
    )
    data = image(
        syntax=syntax, SOPClassUID=uid.PositronEmissionTomographyImageStorage, Modality="PT",
        Units=units, PatientWeight=71, RescaleSlope=1.5,
        RadiopharmaceuticalInformationSequence=[drug],
    )  # fmt: skip
    add(data, *private)
    tag = private[0], 0x1000 | private[2]
    assert suv(cleaned(data), tag) == suv(data, tag) > 0
    assert b"20240301" not in cleaned_file(data)
    assert not inspected(data).series.missing
