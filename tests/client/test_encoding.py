"""`store` writes a data set without loss, or not at all."""

from io import BytesIO
from pathlib import Path

import pydicom
import pytest
from pydicom import Dataset, dcmread
from pydicom.uid import ExplicitVRLittleEndian, ImplicitVRLittleEndian

from meshpacs.client.encoding import encode

SAMPLES = Path(pydicom.__file__).parent / "data"


def sample(name="CT_small"):
    return dcmread(SAMPLES / "test_files" / f"{name}.dcm")


def written(dataset):
    return dcmread(BytesIO(encode(dataset)))


@pytest.mark.parametrize(
    ("name", "cause"), [("MR_small_RLE", "compressed"), ("MR_small_bigendian", "big endian")]
)
def test_pixels_are_written_only_in_their_own_transfer_syntax(name, cause):
    assert written(sample(name)).PixelData == sample(name).PixelData
    with pytest.raises(ValueError, match=cause):
        encode(Dataset(sample(name)))


def test_compressed_pixels_are_refused_under_a_wrong_syntax_and_plain_ones_need_none():
    image = sample("MR_small_RLE")
    image.file_meta.TransferSyntaxUID = ExplicitVRLittleEndian
    with pytest.raises(ValueError, match="compressed"):
        encode(image)
    image.PixelData = sample("MR_small").PixelData
    assert written(Dataset(image)).PixelData == image.PixelData


@pytest.mark.filterwarnings("ignore:Failed to encode")
@pytest.mark.parametrize("keyword", ["PatientName", "StudyDescription"])
def test_letters_outside_the_character_set_are_refused_also_in_sequences(keyword):
    item = Dataset()
    setattr(item, keyword, "Łukasz")
    for attributes in ({keyword: "Łukasz"}, {"ContentSequence": [item]}):
        image = sample()
        image.update(attributes)
        with pytest.raises(ValueError, match=f"{keyword} has letters"):
            encode(image)
        image.SpecificCharacterSet = "ISO_IR 192"
        assert "Łukasz".encode() in encode(image)


@pytest.mark.filterwarnings("ignore:Failed to decode")
def test_a_sequence_is_copied_into_another_character_set_only_after_decoding():
    item = Dataset()
    item.IssuerOfPatientID = "Köln"
    source = sample()
    source.OtherPatientIDsSequence = [item]
    source = written(source)
    result = sample()
    result.OtherPatientIDsSequence = source.OtherPatientIDsSequence
    assert "Köln".encode("latin-1") in encode(result)
    result.SpecificCharacterSet = "ISO_IR 192"
    with pytest.raises(ValueError, match=r"IssuerOfPatientID is still in .* decode\(\)"):
        encode(result)
    source.decode()
    assert "Köln".encode() in encode(result)


def test_a_private_text_with_an_implicit_vr_is_not_taken_for_lost():
    image = sample()
    image.file_meta.TransferSyntaxUID = ImplicitVRLittleEndian
    image.private_block(0x0077, "TEST", create=True).add_new(1, "LO", "Müller")
    assert "Müller".encode("latin-1") in encode(image)


@pytest.mark.parametrize("name", ["chrH31", "chrH32", "chrI2", "chrX2", "chrRuss", "chrFrenMulti"])
def test_decoded_texts_pass_in_their_own_character_set(name):
    image = dcmread(SAMPLES / "charset_files" / f"{name}.dcm")
    image.decode()
    assert written(image).PatientName == image.PatientName
