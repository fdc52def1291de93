"""Reads data sets in XML, the Native DICOM Model (PS3.19 A.1), as DICOM JSON."""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Any, NoReturn
from xml.etree import ElementTree as ET
from xml.parsers import expat

from meshpacs.common.errors import Reason, Refused
from meshpacs.common.limits import MAX_SEQUENCE_DEPTH
from meshpacs.json_xml.bounds import check_xml, too_deep

Json = dict[str, Any]

NAME_PARTS = ("FamilyName", "GivenName", "MiddleName", "NamePrefix", "NameSuffix")
"""The components of a person's name, in the order of PS3.5 6.2.1."""


def read_xml(data: bytes) -> Json:
    """Read one data set.

    Raises:
        Refused: it is malformed, or exceeds a limit.
    """
    check_xml(data)
    try:
        return _data_set(_parse(data), 0)
    except (expat.ExpatError, LookupError) as error:  # the latter: an unknown encoding
        raise Refused(Reason.MALFORMED, f"The metadata is not XML: {error}.") from error
    except ValueError as error:
        raise Refused(
            Reason.MALFORMED, "The metadata is not XML in the Native DICOM Model."
        ) from error


def _parse(data: bytes) -> ET.Element:
    """Not by `ET.XMLParser`, which goes on expanding entities after a handler has refused them."""
    tree = ET.TreeBuilder()
    parser = expat.ParserCreate(namespace_separator="}")
    parser.buffer_text = True
    parser.StartDoctypeDeclHandler = _refuse_doctype
    parser.StartElementHandler = tree.start
    parser.EndElementHandler = tree.end
    parser.CharacterDataHandler = tree.data
    parser.Parse(data, True)
    return tree.close()


def _refuse_doctype(*_declaration: object) -> NoReturn:
    """Its entities could grow without limit, or name files."""
    raise Refused(Reason.MALFORMED, "The metadata has a document type declaration.")


def _data_set(parent: ET.Element, depth: int) -> Json:
    if depth > MAX_SEQUENCE_DEPTH:
        raise too_deep()
    document: Json = {}
    blocks: dict[str, dict[str, int]] = defaultdict(dict)
    for element in parent:
        if _name(element) != "DicomAttribute":
            raise ValueError("no attribute")
        tag = element.get("tag", "").upper()
        if creator := element.get("privateCreator"):
            # The tags of private attributes have no block, or that of another data set.
            group = tag[:4]
            block = blocks[group].setdefault(creator, 0x10 + len(blocks[group]))
            document[f"{group}00{block:02X}"] = {"vr": "LO", "Value": [creator]}
            tag = f"{group}{block:02X}{tag[6:]}"
        document[tag] = {"vr": element.get("vr", "")} | _content(element, depth)
    return document


def _content(attribute: ET.Element, depth: int) -> Json:
    values: list[tuple[int, object]] = []
    for child in attribute:
        number = int(child.get("number", "0"))
        match _name(child):
            case "Value":
                values.append((number, child.text))
            case "Item":
                values.append((number, _data_set(child, depth + 1)))
            case "PersonName":
                values.append((number, _person_name(child)))
            case "InlineBinary":
                return {"InlineBinary": "".join((child.text or "").split())}
            case "BulkData":
                return {"BulkDataURI": child.get("uri") or child.get("uuid") or ""}
            case _:
                raise ValueError("unknown element")
    return {"Value": [value for _, value in sorted(values, key=lambda pair: pair[0])]}


def _person_name(element: ET.Element) -> Mapping[str, str]:
    return {_name(group): _joined(group) for group in element}


def _joined(group: Iterable[ET.Element]) -> str:
    parts = {_name(part): part.text or "" for part in group}
    return "^".join(parts.get(name, "") for name in NAME_PARTS).rstrip("^")


def _name(element: ET.Element) -> str:
    """An XML name without its namespace, which some programs leave out."""
    return element.tag.rpartition("}")[2]
