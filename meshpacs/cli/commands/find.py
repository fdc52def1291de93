"""`meshpacs find`: searches the mesh, and says how complete the answer is.

Every answer ends with the clinics that answered, those that did not, and since when they have been
silent (PROTOCOL 5.4).
"""

import re

import click

from meshpacs.admin_client.completeness import completeness, missing_answer, reasons
from meshpacs.admin_client.search_hints import empty_result_hint, shared_id_hint
from meshpacs.admin_client.studies import all_matches
from meshpacs.admin_client.transport import FIND_S, Client
from meshpacs.admin_client.wording import (
    count_studies,
    iso_day,
    plural,
    safe,
)
from meshpacs.cli.commands.restrict import emergency_option, show_emergency
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.options import KEPT, LEVELS, check_keep, keep_option
from meshpacs.cli.output import Json, Line, Lines, is_for_script, text
from meshpacs.cli.tables import Table
from meshpacs.cli.typed_options import KEYS, read_query
from meshpacs.common import quoting
from meshpacs.dataset.person_names import person_name
from meshpacs.node.core.home import Home

COMMANDS = {
    "Studies": {"find": "Search the archives of all clinics."},
    "Monitoring and backup": {"reindex": "Rebuild the text index."},
}

PATIENT = ("Patient", "PatientName", "PatientID")

COLUMNS = {
    "PATIENT": (
        PATIENT,
        ("Issuer", "IssuerOfPatientID", ""),
        ("Born", "PatientBirthDate", "PatientSex"),
        ("Contains", "NumberOfPatientRelatedStudies", "NumberOfPatientRelatedInstances"),
    ),
    "STUDY": (
        PATIENT,
        ("Date", "StudyDate", "ModalitiesInStudy"),
        ("Study", "StudyDescription", ""),
        ("Contains", "NumberOfStudyRelatedSeries", "NumberOfStudyRelatedInstances"),
    ),
    "SERIES": (
        PATIENT,
        ("Number", "SeriesNumber", "Modality"),
        ("Series", "SeriesDescription", ""),
        ("Contains", "NumberOfSeriesRelatedInstances", ""),
    ),
    "IMAGE": (
        PATIENT,
        ("Number", "InstanceNumber", "NumberOfFrames"),
        ("SOP class", "SOPClassUID", ""),
    ),
}
"""The columns at each level: title, attribute in the first line, attribute in the second line."""

UIDS = {"STUDY": "StudyInstanceUID", "SERIES": "SeriesInstanceUID", "IMAGE": "SOPInstanceUID"}
"""The last column at each level."""

COUNTED = {
    "NumberOfPatientRelatedStudies": ("study", "studies"),
    "NumberOfPatientRelatedInstances": ("instance", "instances"),
    "NumberOfStudyRelatedSeries": ("series", "series"),
    "NumberOfStudyRelatedInstances": ("instance", "instances"),
    "NumberOfSeriesRelatedInstances": ("instance", "instances"),
    "NumberOfFrames": ("frame", "frames"),
}
"""Attributes that are shown with a noun, in singular and plural."""

NOUNS = {"PATIENT": "patient", "STUDY": "study", "SERIES": "series", "IMAGE": "image"}


@node_command()
@click.argument("keys", nargs=-1, callback=KEYS, metavar="[TEXT]… [KEY=VALUE]…")
@click.option(
    "--text",
    "all_text",
    metavar="QUERY",
    help="Search all attributes and reports. Further TEXT is added to QUERY.",
)
@click.option("--level", type=LEVELS, default="study", show_default=True, help="What to list.")
@click.option(
    "--scope",
    type=click.Choice(["auto", "local", "mesh"]),
    default="auto",
    help="Where to search. local: this archive. mesh, or auto (default): all clinics.",
)
@click.option(
    "--ttl",
    "--ball",
    "ball",
    type=int,
    metavar="HOPS",
    help="Search only the clinics within this many hops, from 1 to 16.",
)
@click.option(
    "--limit", type=int, metavar="ROWS", help="Maximum number of rows that each clinic returns."
)
@click.option(
    "--wait",
    "budget_s",
    type=float,
    metavar="SECONDS",
    help="Show the answer after this time, even if clinics are missing; at most 30.",
)
@click.option(
    "--with-strangers",
    is_flag=True,
    help="Also list other patients who merely share the Patient ID of this clinic's patient.",
)
@emergency_option
@keep_option
def find(
    keys: tuple[str, ...],
    all_text: str | None,
    level: str,
    scope: str,
    emergency: str | None,
    home: Home,
    *,
    keep: bool,
    with_strangers: bool,
    **limits: float | None,
) -> Output:
    """Search the archives of all clinics.

    TEXT is a name or its beginning, a Patient ID, an accession number or a birth date:

        meshpacs find Meier 14.2.1970

    All studies of 2024 of patients whose name begins with Meier:

        meshpacs find 'PatientName=Meier*' StudyDate=20240101-20241231

    Studies with a phrase, a word's beginning and not another word, in any attribute or report:

        meshpacs find --text '"left lung" pneumo* -fracture Modality:CT StudyDate:2020..'

    KEY is the name of a DICOM attribute or its tag, such as 0010,0020. In VALUE, * stands for any
    text and ? for one character.

    Exits with 0 if all clinics that were asked have answered, 1 if not or if the study may be lost,
    and 2 if the search failed. With --json, `covered` is true if copies at other clinics made up
    for all absent ones.
    """
    from meshpacs.query.parser import is_key

    check_keep(keep=keep, emergency=emergency)
    body: Json = {"keys": list(filter(is_key, keys)), "level": level.upper(), "scope": scope}
    words = " ".join(word for word in keys if not is_key(word))
    if all_text is not None:
        body["all_text"] = read_query(f"{all_text} {words}".rstrip())
        words = ""
    elif words:
        body["text"] = words
    body |= {key: value for key, value in limits.items() if value is not None}
    body["without_strangers"] = not with_strangers
    client = Client(home)
    first = body if emergency is None else body | {"emergency": emergency}
    found = client.follow("/v1/find", first, show_emergency, answer_s=FIND_S)
    if is_for_script() and found["truncated"] and "limit" not in body and not words:
        found = all_matches(client, body)
    is_lost = not found["matches"] and reasons(found) & {"lost", "locked"}
    if keep and found["report"] and not found["complete"]:
        found["kept"] = client.post(
            "/v1/kept", {"text": words, "keys": body["keys"]}, answer_s=FIND_S
        )
    yield Answer(found, incomplete=is_lost or not found["complete"])
    yield from _found_lines(found)
    yield from _left_out_lines(found, with_strangers=with_strangers)
    if keep:
        yield (KEPT if "kept" in found else "No clinic's answer is missing, so nothing is kept.")
    if advice := empty_result_hint(found, keys, _shell_key):
        yield advice


@node_command()
def reindex(home: Home) -> Output:
    """Rebuild the text index.

    The node does it in the background; `meshpacs status` shows the progress. Until then, text
    queries say that this clinic's answer is not complete.
    """
    view = Client(home).post("/v1/reindex", {})
    yield Answer(view)
    yield f"The text index was emptied; {count_studies(view['pending'])} to index."


def _shell_key(keyword: str, value: str) -> str:
    return quoting.quote(f"{keyword}={value}")


def _found_lines(found: Json) -> Lines:
    """Yield the matches, and always how complete they are."""
    if found["matches"]:
        yield _matches_table(found)
    if hint := shared_id_hint(found):
        yield Line(hint, "bold yellow")
    members = found["report"]["members"] if found["report"] else ()
    covered = {
        missing_answer(member) for member in members if (member.get("absence") or {}).get("covered")
    }
    for number, sentence in enumerate(completeness(found)):
        yield Line(sentence, "bold" if number == 0 else "" if sentence in covered else "yellow")
    if conclusion := _conclusion(found):
        yield Line(conclusion, "bold yellow" if found["shortfalls"] else "green")


def _left_out_lines(found: Json, *, with_strangers: bool) -> Lines:
    """Say what the search has left out on purpose, and how to get it."""
    if (strangers := found.get("strangers")) and not with_strangers:
        yield (
            f"Left out: {plural(strangers, 'other person', 'other people')} with the Patient ID of "
            "this clinic's patient. --with-strangers lists them."
        )
    if found.get("unsought_priors"):
        yield (
            "Other clinics were not asked for this patient's priors, because of a restriction or a "
            "missing consent. To ask them, search by name."
        )


def _matches_table(found: Json) -> Table:
    from rich.text import Text

    columns = COLUMNS[found["level"]]
    uid = UIDS.get(found["level"], "")
    matches = Table(*(title for title, _, _ in columns), "Held by", "UID" if uid else "")
    for match in found["matches"]:
        cells = []
        for _, first, second in columns:
            lines = [text(_value(match, first)), text(_value(match, second), "dim")]
            cells.append(Text("\n").join(line for line in lines if line.plain))
        if snippet := match.get("snippet"):
            cells[2].append(f"\n{safe(snippet['attribute'])}: ", style="dim")
            for part, style in (("before", ""), ("match", "bold"), ("after", "")):
                cells[2].append(safe(snippet[part]), style=style)
        holders = sorted(holder["name"] for holder in match["holders"])
        cells.append(text("\n".join(holders), "cyan"))
        if match["differing"]:
            cells[-1].append("\n(differing)", style="yellow")
        matches.add_row(*cells, _value(match, uid))
    return matches


def _value(match: Json, keyword: str) -> str:
    value = str(match["attributes"].get(keyword, ""))
    if keyword == "PatientName":
        return person_name(value)
    if keyword.endswith("Date") and len(value) == 8 and value.isdigit():
        return f"{iso_day(value)}{_time(match, keyword)}"
    if keyword in COUNTED and value:
        noun = COUNTED[keyword][value != "1"]
        at_least = "≥" if match["unresolved"] and keyword != "NumberOfFrames" else ""
        return f"{at_least}{value} {noun}"
    return value.replace("\\", ", ")


def _time(match: Json, date_keyword: str) -> str:
    """The time of a study, as a suffix for its date."""
    found = re.match(r"(\d\d):?(\d\d)", str(match["attributes"].get("StudyTime", "")))
    return f" {found[1]}:{found[2]}" if found and date_keyword == "StudyDate" else ""


def _conclusion(found: Json) -> str:
    """The closing sentence of a search: whether nothing was found, and whether that is certain."""
    noun = NOUNS[found["level"]]
    nothing = not found["matches"]
    if nothing and "lost" in reasons(found):
        return f"No such {noun} was found, but it may be lost."
    if reasons(found) - {"lost"}:
        subject = f"No such {noun} was found, but this" if nothing else "This"
        return f"{subject} answer is not complete."
    if found["report"] is None:
        return f"No such {noun} here; the other clinics were not asked." if nothing else ""
    return f"No such {noun} was found at the clinics that were asked." if nothing else ""
