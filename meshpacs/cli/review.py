"""A review in the terminal: the options that change it, and its summary."""

import base64
import time
from collections.abc import Callable
from dataclasses import dataclass, fields
from functools import wraps
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from meshpacs.admin_client.wording import labels, plural
from meshpacs.cli.options import FOLDER
from meshpacs.cli.output import (
    Json,
    Lines,
    is_for_script,
    listed,
    print_lines,
    progress_text,
    warning,
)
from meshpacs.cli.typed_options import MODALITY
from meshpacs.common.errors import LocalFault, Unavailable

if TYPE_CHECKING:
    from meshpacs.admin_client.transport import Client
    from meshpacs.deidentification.pseudonym_table import PseudonymRow

POLL_S = 0.2

REMARKS = {
    "two_people_one_id": "Two patients may share one Patient ID, as names or birth dates differ",
    "one_study_two_ids": "One study has two Patient IDs, but a pseudonym stands for only one",
    "original_not_here": "The Patient ID is unknown, as the original is not in this archive",
}


@dataclass(frozen=True, slots=True)
class ReviewOptions:
    """The values that `review_options` passes to a command as `review`."""

    tick: tuple[str, ...] = ()
    untick: tuple[str, ...] = ()
    allow_faces: tuple[str, ...] = ()
    save: Path | None = None
    load: Path | None = None


def decision_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add `--tick`, `--untick` and `--allow-faces`."""
    command = click.option(
        "--allow-faces",
        multiple=True,
        metavar="MODALITY",
        callback=MODALITY,
        help="Include the series of this modality that may show a face.",
    )(command)
    for name, does in (
        ("--untick", "Replace these words with X in the de-identified texts."),
        ("--tick", "Keep these words in the de-identified texts, because they identify nobody."),
    ):
        command = click.option(name, multiple=True, metavar="WORDS", help=does)(command)
    return command


def review_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options for a node's review."""

    @decision_options
    @click.option(
        "--save",
        help="Write the review of words and images to FOLDER, as tables and pictures.",
        type=FOLDER,
        metavar="FOLDER",
    )
    @click.option(
        "--load",
        help="Apply the tables that --save has written to FOLDER, with your edits.",
        type=FOLDER,
        metavar="FOLDER",
    )
    @wraps(command)
    def with_review(*arguments: Any, **options: Any) -> Any:
        chosen = {field.name: options.pop(field.name) for field in fields(ReviewOptions)}
        return command(*arguments, review=ReviewOptions(**chosen), **options)

    return with_review


def run_review(client: "Client", name: str, options: ReviewOptions) -> Json:
    """Wait for a node's review, change it, and return it. It is printed unless `--json` is given.

    Raises:
        MeshError: its preparation has stopped, or a table is wrong.
    """
    from meshpacs.cli.review_tables import read_tables, write_tables

    with progress_text("inspecting") as show_progress:
        path = f"/v1/reviews/show?name={name}"
        while not (view := client.get(path, may_take_long=True))["is_ready"]:
            if view["fault"]:
                raise Unavailable(view["fault"])
            show_progress(f"inspecting: {view['done']} of {view['total']}")
            time.sleep(POLL_S)
    if options.save and not (options.load and options.load.resolve() == options.save.resolve()):
        _check_applied(options.save, view)
    from_tables = read_tables(options.load, view) if options.load else {}
    typed = {"tick": options.tick, "untick": options.untick, "allow_faces": options.allow_faces}
    for decisions in (from_tables, typed):
        if any(decisions.values()):
            body = {"name": name, "decisions": decisions}
            view = client.post("/v1/reviews/decide", body, answer_s=None)

    def picture(series: str, number: int) -> bytes:
        body = {"name": name, "series": series, "number": number}
        return base64.b64decode(client.post("/v1/reviews/picture", body)["jpeg"])

    aside = []
    table = {"patients": list[Json]()}
    if options.save:
        check_apart_from_copies(options.save)
        table = client.post("/v1/reviews/pseudonyms", {"name": name}, answer_s=None)
        aside = write_tables(options.save, view, pseudonym_rows(table), picture, needs_load=True)
    if not is_for_script():
        print_lines(*review_lines(view, has_tables=bool(options.save)))
        print_lines(*remark_lines(table["patients"]))
        if view["left_out"]:
            print_lines("Left out:", *listed([_left_out(series) for series in view["left_out"]]))
        if options.save:
            index = options.save / "index.html"
            print_lines(*aside_lines(aside), f"Open {index}, and apply the tables with --load.")
    return view


def _check_applied(folder: Path, view: Json) -> None:
    """Refuse to replace edited tables whose decisions have not been applied to the review."""
    from meshpacs.cli.review_tables import edited_tables, has_tables, read_tables

    if has_tables(folder) and (edited := edited_tables(folder)) and read_tables(folder, view):
        raise LocalFault(
            f"{folder} has decisions that are not applied, in {' and '.join(edited)}.",
            "Apply them with --load instead of --save, or save into another folder.",
        )


def check_apart_from_copies(private: Path, copies: Path | None = None) -> None:
    """Refuse to put a table of pseudonyms inside an exported data set, or inside `copies`."""
    for folder in (private.resolve(), *private.resolve().parents):
        if (copies and folder == copies.resolve()) or (folder / "croissant.json").exists():
            what = f"{private} identifies patients, and must not be in {folder}."
            raise LocalFault(what, "Choose another place for it.")


def pseudonym_rows(table: Json) -> "list[PseudonymRow]":
    """Read the rows of a table of pseudonyms from the node's response."""
    from meshpacs.deidentification.pseudonym_table import PseudonymRow
    from meshpacs.node.core.view_json import from_json

    return [from_json(PseudonymRow, row) for row in table["patients"]]


def remark_lines(rows: list[Json]) -> Lines:
    """Yield a warning for each remark in a table of pseudonyms. It names no patient."""
    for remark, text in REMARKS.items():
        if count := sum(remark in row["remarks"] for row in rows):
            yield warning(
                f"{text}. The table of pseudonyms has {remark} in {plural(count, 'row')}."
            )


def aside_lines(names: list[str]) -> Lines:
    """Yield the names under which edited tables were kept, if new tables have replaced them."""
    if names:
        yield f"The tables were rewritten. Your edited ones are kept as {' and '.join(names)}."


def _left_out(row: Json) -> str:
    what = f"{row['modality']} {row['description']}".strip() or row["study_uid"]
    return (
        f"{what} ({plural(row['instances'], 'instance')}): {labels('review')['why_' + row['why']]}"
    )


def review_lines(view: Json, *, has_tables: bool = True) -> Lines:
    """Yield the numbers of words and masks, and the warnings."""
    unticked = [word["word"] for word in view["words"] if not word["is_ticked"]]
    more = ", …" if len(unticked) > 8 else ""
    examples = f": {', '.join(unticked[:8])}{more}" if unticked else "."
    yield f"Words: {len(view['words']) - len(unticked)} ticked, {len(unticked)} become X{examples}"
    masked = sum(bool(series["masks"]) for series in view["series"])
    yield f"Masks: in {masked} of {len(view['series'])} series."
    if waiting := [
        series
        for series in view["series"]
        if series["suspects"] and series["why"] == "may_have_text"
    ]:
        yield "OCR suspects text in these series. They are left out until you have looked at them:"
        yield from listed(
            [f"{series['id']} {series['modality']} {series['description']}" for series in waiting]
        )
    faces = [series for series in view["series"] if series["why"] == "may_show_face"]
    if faces:
        modalities = sorted({series["modality"] or "OT" for series in faces})
        options = " ".join(f"--allow-faces {modality}" for modality in modalities)
        yield f"Faces: {len(faces)} series may show one. To include them, add {options}."
    if unknown := sum(bool(series["unknown_part"]) for series in faces):
        yield (
            f"  No description names the body part of {unknown} of them. To include only those "
            "without a face, put an x under shows_no_face in the review's series.csv."
        )
        if not has_tables:
            yield "  `--save FOLDER` writes that table, and `--load FOLDER` applies it."
    for key in view["warnings"]:
        yield warning(labels("review")[key])
    if lacking := [
        series
        for series in view["series"]
        if (series["missing"] or series["lost"]) and not series["why"]
    ]:
        from meshpacs.cli.review_tables import missing_text

        names = "{id} {modality} {description} ({series_uid})"
        yield from listed(
            [f"{names.format_map(series)}. {missing_text(series)}" for series in lacking], err=True
        )
