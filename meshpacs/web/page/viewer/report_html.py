"""The one rendering of a report, for the letter, the panel, the viewer, links and exports.

`templates/report.html` has its text, and `static/images/key_image.js` draws its key images.
"""

import re
from base64 import b64encode
from collections.abc import Mapping
from datetime import UTC, datetime
from functools import cache
from itertools import zip_longest

import msgspec
from markupsafe import Markup

from meshpacs.common.ids import SECOND, Micros
from meshpacs.features.reports.included import IncludedReports
from meshpacs.features.reports.views import ReportSource, ReportView
from meshpacs.json_xml.json_reader import Json
from meshpacs.json_xml.keywords import items_in, tag_of, text_in
from meshpacs.web.page.advice import advice_text
from meshpacs.web.page.texts import Texts
from meshpacs.web.page.view_base import STATIC, TEMPLATES

DRAWN = (
    "Modality", "Rows", "Columns", "PhotometricInterpretation", "PresentationLUTShape",
    "PixelSpacing", "ImagerPixelSpacing", "NominalScannedPixelSpacing", "PixelAspectRatio",
    "ImageOrientationPatient", "PatientOrientation", "AnatomicalOrientationType",
    "Laterality", "ImageLaterality", "ViewPosition", "ViewCodeSequence",
    "ShutterShape", "ShutterLeftVerticalEdge", "ShutterRightVerticalEdge",
    "ShutterUpperHorizontalEdge", "ShutterLowerHorizontalEdge", "CenterOfCircularShutter",
    "RadiusOfCircularShutter", "VerticesOfThePolygonalShutter", "ShutterPresentationValue",
    "PatientSpeciesDescription", "PatientSpeciesCodeSequence", "SharedFunctionalGroupsSequence",
)  # fmt: skip
"""The attributes with which an export draws a key image. Others may name a former patient."""

PER_FRAME = "PerFrameFunctionalGroupsSequence"

IMPORT = re.compile(r'from "\./(\w+\.js)"')


def report_html(
    texts: Texts,
    included: IncludedReports,
    report: ReportView,
    pictures: Mapping[tuple[str, int], str] | None = None,
) -> Markup:
    """One of the included reports as HTML. An export gives its `key_pictures`."""
    html = TEMPLATES.get_template("report.html").render(
        t=texts,
        report=report,
        included=included,
        warnings=_warnings(texts, included, report),
        signed=_dated(texts, report.signed_us),
        key_images=zip_longest(report.key_images, msgspec.to_builtins(report.key_views)),
        pictures=pictures,
        text_in=text_in,
        drawn_attributes=_drawn_attributes,
    )
    return Markup(html)  # noqa: S704 - the template has escaped its values


def for_viewer(texts: Texts, included: IncludedReports) -> Json:
    """The reports as `static/images/documents.js` shows them.

    The viewer itself shows PDF documents and those of other programs. They have no `html`, but
    `warnings` if the viewer lacks a later report, or may lack one.
    """

    def describe(report: ReportView) -> Json:
        if not report.is_pdf and report.source is not ReportSource.OTHER:
            return {"html": report_html(texts, included, report)}
        may_lack = report.uid in included.continued or included.unheard or included.lost
        return {"warnings": _warnings(texts, included, report) if may_lack else []}

    return {
        "reports": [
            {"uid": report.uid, "is_addendum": report.is_addendum, **describe(report)}
            for report in included.reports
        ]
    }


@cache
def inline_modules(name: str) -> dict[str, str]:
    """A module of the viewer and all that it imports, as data URLs for an import map.

    Browsers load no module files for a page that is opened from a folder.
    """
    source = (STATIC / "images" / name).read_text("utf-8")
    encoded = b64encode(IMPORT.sub(r'from "\1"', source).encode()).decode()
    modules = {name: f"data:text/javascript;base64,{encoded}"}
    for imported in IMPORT.findall(source):
        modules |= inline_modules(imported)
    return modules


def _warnings(texts: Texts, included: IncludedReports, report: ReportView) -> list[str]:
    return [advice_text(texts.language, warning) for warning in included.warnings(report)]


def _dated(texts: Texts, at_us: Micros) -> str:
    """Format a time with its date, even if that is today."""
    at = datetime.fromtimestamp(at_us / SECOND, UTC)
    return texts.day_time(*f"{at.astimezone():%Y%m%d %H%M}".split()) if at_us else ""


def _drawn_attributes(image: Json, frame: int) -> Json:
    """The `DRAWN` attributes of an image, as if it had only this frame. The first is 1."""
    kept = {tag: image[tag] for tag in map(tag_of, DRAWN) if tag in image}
    groups = items_in(image, PER_FRAME)[frame - 1 : frame]
    return kept | {tag_of(PER_FRAME): {"vr": "SQ", "Value": groups}}
