"""XML is read in the encoding that it declares, and without entities."""

import pytest

from meshpacs.common.errors import Refused
from meshpacs.json_xml.xml_reader import read_xml

XML = """<NativeDicomModel xmlns="http://dicom.nema.org/PS3.19/models/NativeDICOM">
<DicomAttribute tag="00080080" vr="LO"><Value number="1">Praxis Süd</Value></DicomAttribute>
</NativeDicomModel>"""

READ = {"00080080": {"vr": "LO", "Value": ["Praxis Süd"]}}


def declaring(encoding):
    return f'<?xml version="1.0" encoding="{encoding}"?>{XML}'


@pytest.mark.parametrize("encoding", ["UTF-8", "UTF-16", "ISO-8859-1", "windows-1252"])
def test_the_declared_encoding_is_used(encoding):
    assert read_xml(declaring(encoding).encode(encoding)) == READ


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_unicode_needs_no_declaration_and_has_no_document_type(encoding):
    assert read_xml(XML.encode(encoding)) == READ
    with pytest.raises(Refused, match="document type"):
        read_xml(f'<!DOCTYPE x [<!ENTITY e "e">]>{XML}'.encode(encoding))


@pytest.mark.parametrize(
    ("data", "cause"),
    [
        (declaring("UTF-16").encode(), "encoding specified in XML declaration is incorrect"),
        (declaring("other").encode(), "unknown encoding"),
        (XML.encode("cp1252"), "line 2"),
        (b"<html><body/></html>", "Native DICOM Model"),
    ],
)
def test_a_refusal_names_its_cause(data, cause):
    with pytest.raises(Refused, match=cause):
        read_xml(data)
