"""Writes a structured report (PS3.3 C.17.3) as HTML or plain text, from its DICOM JSON.

A doctor's report begins with its warnings, and ends with its later addenda and versions.

The `Warning` header repeats the warnings. In a study with two patients, or if the clinic may read
only its own part, a warning mentions the later texts instead. A replaced report has the title *No
longer valid*. A PDF document is sent unchanged.
"""

import re
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime
from html import escape
from typing import Any, NamedTuple

from meshpacs.common.ids import SECOND
from meshpacs.dataset.person_names import readable_names
from meshpacs.features.reports.included import IncludedReports
from meshpacs.features.reports.views import ReportSource, ReportView
from meshpacs.json_xml.keywords import items_in, tag_of

Json = Mapping[str, Any]

HEAD = {
    "Patient": "PatientName",
    "Patient ID": "PatientID",
    "Issuer of Patient ID": "IssuerOfPatientID",
    "Born": "PatientBirthDate",
    "Accession number": "AccessionNumber",
    "Study date": "StudyDate",
    "Report date": "ContentDate",
    "Preliminary or final": "PreliminaryFlag",
    "Completion": "CompletionFlag",
    "Verification": "VerificationFlag",
}
"""The header above the content: labels, and the keywords of their attributes."""

VALUES = ("TextValue", "Date", "Time", "DateTime", "PersonName", "UID", "GraphicType")
"""The value attributes of a content item, which has at most one of them."""


class _Entry(NamedTuple):
    name: str
    value: str
    below: "list[_Entry]"


def report_text(report: Json, view: ReportView | None, included: IncludedReports) -> str:
    """The report with one line for each entry, indented by its depth."""

    def lines(entries: list[_Entry], indent: str) -> Iterator[str]:
        for name, value, below in entries:
            text = ": ".join(filter(None, (name, value)))
            yield from (indent + line for line in text.splitlines())
            yield from lines(below, indent + "  ")

    parts = ("\n".join(lines(part, "")) for part in _parts(report, view, included))
    return "\n\n".join((_title(report, view), *parts)) + "\n"


def report_html(report: Json, view: ReportView | None, included: IncludedReports) -> str:
    """The report as nested lists, without style and script."""

    def listed(entries: list[_Entry]) -> str:
        written = (
            f"<li><b>{escape(name)}{':' if name and value else ''}</b> "
            f"{'<br>'.join(map(escape, value.splitlines()))}{listed(below)}</li>\n"
            for name, value, below in entries
        )
        return f"<ul>\n{''.join(written)}</ul>" if entries else ""

    title = escape(_title(report, view))
    body = "<hr>\n".join(map(listed, _parts(report, view, included)))
    return (
        '<!DOCTYPE html>\n<html lang="en"><head><meta charset="utf-8">'
        f'<meta name="viewport" content="width=device-width"><title>{title}</title></head>\n'
        f"<body><main><h1>{title}</h1>\n{body}</main></body></html>\n"
    )


def _parts(report: Json, view: ReportView | None, included: IncludedReports) -> list[list[_Entry]]:
    """The sections below the title."""

    def warnings(about: ReportView) -> list[_Entry]:
        return [_Entry("Warning", text, []) for text in included.warnings(about)]

    if view is None:
        return [_head(report), _content(report)]
    sequels = [[_sequel(later), *warnings(later)] for later in included.sequels(view)]
    notice = [_Entry("Warning", "An addendum or a later version follows below.", [])]
    first = warnings(view) + (notice if sequels else [])
    return list(filter(None, (first, _head(report), _content(report), *sequels)))


def _sequel(later: ReportView) -> _Entry:
    at = f"{datetime.fromtimestamp(later.signed_us / SECOND, UTC).astimezone():%Y-%m-%d %H:%M}"
    by = ", ".join(filter(None, (later.signer, later.clinic, at if later.signed_us else "")))
    below = [_Entry("", later.text, []), _Entry("By", by, [])]
    if later.is_pdf or later.source is ReportSource.OTHER:
        below.append(_Entry("The whole document is the instance", later.uid, []))
    return _Entry("Addendum" if later.is_addendum else "Later version", later.status.value, below)


def _title(report: Json, view: ReportView | None) -> str:
    title = _meaning(report, "ConceptNameCodeSequence") or "Report"
    if view and view.is_program_result:
        title = f"Result of {view.program or 'a program'}, not the report"
    return f"No longer valid: {title}" if view and view.is_replaced else title


def _head(report: Json) -> list[_Entry]:
    found = (_Entry(label, _text(report, keyword), []) for label, keyword in HEAD.items())
    return [entry for entry in found if entry.value]


def _content(item: Json) -> list[_Entry]:
    if "BulkDataURI" in item.get(tag_of("ContentSequence"), {}):
        return [_Entry("", "The content is malformed or too large. Retrieve the instance.", [])]
    found = (
        _Entry(_meaning(child, "ConceptNameCodeSequence"), _value(child), _content(child))
        for child in items_in(item, "ContentSequence")
    )
    return [entry for entry in found if any(entry)]


def _value(item: Json) -> str:
    parts = [_meaning(item, "ConceptCodeSequence"), *(_text(item, keyword) for keyword in VALUES)]
    for measured in items_in(item, "MeasuredValueSequence"):
        units = [
            _text(unit, "CodeValue") for unit in items_in(measured, "MeasurementUnitsCodeSequence")
        ]
        parts += _text(measured, "NumericValue"), *(unit for unit in units if unit != "1")
    parts.append(_meaning(item, "NumericValueQualifierCodeSequence"))
    parts += (
        _text(sop, "ReferencedSOPInstanceUID") for sop in items_in(item, "ReferencedSOPSequence")
    )
    return " ".join(filter(None, parts))


def _meaning(item: Json, keyword: str) -> str:
    codes = items_in(item, keyword)
    return ", ".join(_text(code, "CodeMeaning") or _text(code, "CodeValue") for code in codes)


def _text(item: Json, keyword: str) -> str:
    attribute = item.get(tag_of(keyword), {})
    if "BulkDataURI" in attribute:
        return "(too long to be shown here)"
    values = [value for value in attribute.get("Value", ()) if value is not None]
    if attribute.get("vr") == "PN":
        values = [name for value in values for name in readable_names("=".join(value.values()))]
    text = ", ".join(map(str, values))
    return (
        re.sub(r"^(\d{4})(\d\d)(\d\d)$", r"\1-\2-\3", text) if attribute.get("vr") == "DA" else text
    )
