"""A review as files: tables for a spreadsheet, and a page with the pictures.

Rows are recognized by their `id`, because spreadsheets turn words into numbers and dates, and lose
characters that their encoding lacks. The folder has the digests of the tables as they were written,
so that an edited one is never overwritten.
"""

import csv
import hashlib
import io
import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from html import escape
from pathlib import Path

from meshpacs.admin_client.wording import labels
from meshpacs.cli.output import Json
from meshpacs.common.disk import disk_faults, write_durably
from meshpacs.common.errors import LocalFault
from meshpacs.common.table_files import (
    at_line,
    plain_heading,
    read_table,
    set_aside,
    without_formulas,
)
from meshpacs.deidentification import pseudonym_table
from meshpacs.deidentification.pseudonym_table import PseudonymRow

Marks = dict[str, list[tuple[Json, bool]]]
"""Groups of series, each with whether its row has an x."""

WORDS = "words.csv"
SERIES = "series.csv"
INDEX = "index.html"
DIGESTS = ".written"

WORKBOOKS = (".xlsx", ".xls", ".ods", ".numbers")

WAITING = {
    "may_have_text": " (left out until it is looked at)",
    "may_show_face": " (left out until faces are allowed)",
}

YES = frozenset({"x", "yes", "y", "ja", "j", "1", "true", "wahr"})
NO = frozenset({"", "no", "n", "nein", "0", "false", "falsch"})

PAGE = """<!doctype html><html lang="en"><meta charset="utf-8"><title>Review</title>
<style>
body { font: 15px/1.45 system-ui, sans-serif; margin: 24px; color-scheme: light dark }
h2 { font-size: 16px; margin: 28px 0 4px } input { width: 40em; max-width: 80% }
svg { width: 520px; max-width: 100%; margin: 6px 6px 0 0; cursor: crosshair; user-select: none }
rect { fill: #f004; stroke: red; stroke-width: 2; vector-effect: non-scaling-stroke }
.suspect { fill: none; stroke: #fc0; stroke-dasharray: 6 3 }
</style>
<h1>Review</h1>
<p>This folder identifies patients. Do not pass it on.
<a href="pseudonyms.csv">pseudonyms.csv</a> has the pseudonym of each Patient ID.</p>
<ol><li>In <a href="words.csv">words.csv</a>, put an x under <b>keep</b> for each word that
identifies nobody. The others become X.
<li>Look for text in the pictures below. Masks are red. Drag over text to draw another, and copy the
line into the column <b>masks</b> of <a href="series.csv">series.csv</a>. Each mask is left, top,
width and height. OCR suspects text in the yellow frames, which are <b>not</b> masked: if it is
text, copy it from <b>suspects</b> to <b>masks</b>.
<li>There, put an x under <b>looked_at</b> or <b>leave_out</b>. One x under <b>allow_faces</b>
includes all series of that modality that may show a face. If a series has an x under
<b>unknown_part</b>, one under <b>shows_no_face</b> includes only series with its descriptions.
<li>Save both tables as CSV, and repeat the commandOPTION.</ol>
SECTIONS
<script>
for (const section of document.querySelectorAll("section")) {
  const field = section.querySelector("input"), pictures = section.querySelectorAll("svg");
  const draw = (text) => pictures.forEach((svg) => {
    svg.lastChild.innerHTML = text.split("|").map((box) => box.match(/\\d+/g) ?? [])
      .filter((box) => box.length === 4)
      .map(([x, y, w, h]) => `<rect x="${x}" y="${y}" width="${w}" height="${h}"/>`).join("");
  });
  field.oninput = () => draw(field.value);
  for (const svg of pictures) svg.onpointerdown = (down) => {
    const at = (e) => new DOMPoint(e.x, e.y).matrixTransform(svg.getScreenCTM().inverse());
    const before = field.value && field.value + " | ", a = at(down);
    down.preventDefault();
    svg.setPointerCapture(down.pointerId);
    svg.onpointerup = () => { svg.onpointermove = null; field.select(); };
    svg.onpointermove = (move) => {
      const b = at(move), size = [a.x - b.x, a.y - b.y].map((n) => Math.ceil(Math.abs(n)) || 1);
      const corner = [Math.min(a.x, b.x), Math.min(a.y, b.y)].map((n) => Math.max(n | 0, 0));
      draw(field.value = before + [...corner, ...size].join(" "));
    };
  };
}
</script></html>
"""


def write_tables(
    folder: Path,
    view: Json,
    pseudonyms: Iterable[PseudonymRow],
    picture: Callable[[str, int], bytes],
    *,
    needs_load: bool = False,
) -> list[str]:
    """Write a review into a folder. `picture` returns one picture of a series as a JPEG file.

    Tables that the user has edited are kept under new names, which are returned.
    """
    words = (
        (_mark(is_set=word["is_ticked"]), word["word"], word["patients"], word["attribute"],
         word["example"], _word_id(word["word"]))
        for word in view["words"]
    )  # fmt: skip
    # One x for each modality, so that removing it takes the decision back.
    with_allowed_faces = {
        series["modality"]: series["id"]
        for series in reversed(view["series"])
        if series["may_show_face"] and not series["waits_for_face"]
    }.values()
    faceless = {
        series["unknown_part"]: series["id"]
        for series in reversed(view["series"])
        if series["shows_no_face"]
    }.values()
    series_rows = (
        (series["id"], _mark(is_set=series["is_looked_at"]),
         _mark(is_set=series["why"] == "chosen"), _cell(series["masks"]),
         _mark(is_set=series["why"] in WAITING), series["modality"],
         series["description"], series["model"], f"{series['columns']}x{series['rows']}",
         series["instances"], series["version"], _cell(series["suspects"]),
         _mark(is_set=series["may_show_face"]), _mark(is_set=series["id"] in with_allowed_faces),
         _mark(is_set=bool(series["unknown_part"])), _mark(is_set=series["id"] in faceless))
        for series in view["series"]
    )  # fmt: skip
    head = "id looked_at leave_out masks waits modality description model size instances version"
    faces = "may_show_face allow_faces unknown_part shows_no_face"
    tables = {
        WORDS: _csv("keep word patients attribute example id", words),
        SERIES: _csv(f"{head} suspects {faces}", series_rows),
        pseudonym_table.FILE: pseudonym_table.table_file(pseudonyms),
    }
    with disk_faults(folder):
        folder.mkdir(0o700, parents=True, exist_ok=True)
        (folder / "pictures").mkdir(0o700, exist_ok=True)
        edited = [
            name
            for name in edited_tables(folder, tables)
            if _content(folder / name) != tables[name]
        ]
        aside = [set_aside(folder / name) for name in edited]
        for name, content in tables.items():
            write_durably(folder / name, content)
        write_durably(folder / DIGESTS, b"\n".join(map(_digest, tables.values())))
        sections = []
        for series in view["series"]:
            if not (series["pictures"] or missing_text(series)):
                continue
            paths = [
                f"pictures/{series['id']}-{number}.jpg" for number in range(series["pictures"])
            ]
            for number, path in enumerate(paths):
                (folder / path).write_bytes(picture(series["id"], number))
            sections.append(_section(series, paths))
        option = " with <b>--load</b> instead of <b>--save</b>" if needs_load else ""
        page = PAGE.replace("OPTION", option)
        write_durably(folder / INDEX, page.replace("SECTIONS", "\n".join(sections)).encode())
    return aside


def has_tables(folder: Path) -> bool:
    """Whether a review was written into a folder.

    Raises:
        LocalFault: a table is missing by now, or was saved in another format.
    """
    if not any((folder / name).exists() for name in (WORDS, SERIES, INDEX)):
        return False
    for file in (folder / WORDS, folder / SERIES):
        if not file.exists():
            raise LocalFault(
                f"{file} is missing, so its decisions cannot be applied.",
                f"Save it there as CSV. To do without them, delete {INDEX} and the other table.",
            )
        for workbook in map(file.with_suffix, WORKBOOKS):
            if workbook.exists() and workbook.stat().st_mtime > file.stat().st_mtime:
                raise LocalFault(
                    f"{workbook} is newer than {file.name}, and only that is read.",
                    f"Save it as CSV with the name {file.name}, or move it away.",
                )
    return True


def edited_tables(folder: Path, names: Iterable[str] = (WORDS, SERIES)) -> dict[str, bytes]:
    """The digests of the tables that have changed since they were written, by their names."""
    with disk_faults(folder):
        found = {name: _content(folder / name) for name in names}
        written = _content(folder / DIGESTS).split()
    return {
        name: _digest(content)
        for name, content in found.items()
        if content and _digest(content) not in written
    }


def _content(file: Path) -> bytes:
    with suppress(FileNotFoundError):
        return file.read_bytes()
    return b""


def _digest(content: bytes) -> bytes:
    return hashlib.sha256(content).hexdigest().encode()


def missing_text(series: Json) -> str:
    """The sentences about the values that a series' copies lack; empty if they lack none."""
    texts = labels("review")
    missing = ", ".join(texts[f"missing_{purpose}"] for purpose in series.get("missing", ()))
    parts = {"missing": missing, "lost": ", ".join(series.get("lost", ()))}
    return ". ".join(texts[key].format(what=what) for key, what in parts.items() if what)


def _section(series: Json, paths: Sequence[str]) -> str:
    size = f'width="{series["columns"]}" height="{series["rows"]}"'
    masks = "".join(
        '<rect x="{}" y="{}" width="{}" height="{}"/>'.format(*box) for box in series["masks"]
    )
    suspects = "".join(
        '<rect class="suspect" x="{}" y="{}" width="{}" height="{}"/>'.format(*box)
        for box in series["suspects"]
    )
    pictures = "".join(
        f'<svg viewBox="0 0 {series["columns"]} {series["rows"]}">'
        f'<image href="{path}" {size} preserveAspectRatio="none"/>{suspects}<g>{masks}</g></svg>'
        for path in paths
    )
    title = escape(" · ".join(filter(None, map(series.get, ("id", "modality", "description")))))
    waits = WAITING.get(series["why"], "")
    field = f'<label>masks <input value="{_cell(series["masks"])}"></label>'
    missing = f"<p>{escape(text)}</p>" if (text := missing_text(series)) else ""
    return f"<section><h2>{title}{waits}</h2>{missing}{field}<div>{pictures}</div></section>"


def _csv(head: str, rows: Iterable[Sequence[object]]) -> bytes:
    writer = csv.writer(text := io.StringIO())
    writer.writerow(head.split())
    for row in rows:  # not `as_text`: a version can look like a number, and is read back
        writer.writerow(without_formulas(" ".join(str(cell).split())) for cell in row)
    return text.getvalue().encode("utf-8-sig")


def _mark(*, is_set: bool) -> str:
    return "x" if is_set else ""


def _cell(boxes: Iterable[Sequence[int]]) -> str:
    return " | ".join(" ".join(map(str, box)) for box in boxes)


def _word_id(word: str) -> str:
    return "w" + hashlib.sha256(word.encode()).hexdigest()[:16]


def read_tables(folder: Path, view: Json) -> Json:
    """Read the tables in a folder, and return the decisions in which they differ from the review.

    Raises:
        LocalFault: a table is missing, or has a row that is not understood.
    """
    if not has_tables(folder):
        raise LocalFault(f"{folder} has no {WORDS} and {SERIES}.", "Name the folder of --save.")
    decisions: Json = defaultdict(list)
    words = {_word_id(word["word"]): word for word in view["words"]}
    for line, row in _rows(folder / WORDS, "w[0-9a-f]{16}", "keep"):
        with _at(folder / WORDS, line):
            word = words.get(row["id"])
            keep = _is_marked(row["keep"])
        if word and keep != word["is_ticked"]:
            decisions["tick" if keep else "untick"].append(word["word"])
    all_series = {series["id"]: series for series in view["series"]}
    columns = "looked_at", "leave_out", "masks", "version"
    faces: Marks = defaultdict(list)
    unknown: Marks = defaultdict(list)
    optional = "allow_faces", "shows_no_face"
    for line, row in _rows(folder / SERIES, "s[0-9a-f]{12}", *columns, optional=optional):
        series = all_series.get(row["id"])
        with _at(folder / SERIES, line):
            _decide_series(row, series, decisions)
            if series and series["may_show_face"] and "allow_faces" in row:
                faces[series["modality"]].append((series, _is_marked(row["allow_faces"])))
            if series and series["unknown_part"] and "shows_no_face" in row:
                unknown[series["unknown_part"]].append((series, _is_marked(row["shows_no_face"])))
    _decide_faces(faces, unknown, decisions)
    return {name: choices for name, choices in decisions.items() if choices}


def _decide_faces(by_modality: Marks, by_descriptions: Marks, decisions: Json) -> None:
    """One x serves all series of its group."""
    for modality, rows in by_modality.items():
        is_allowed = any(is_marked for _, is_marked in rows)
        if any(series["waits_for_face"] == is_allowed for series, _ in rows):
            decisions["allow_faces" if is_allowed else "withhold_faces"].append(modality)
    for rows in by_descriptions.values():
        first, _ = rows[0]
        if (has_none := any(is_marked for _, is_marked in rows)) != first["shows_no_face"]:
            decisions["shows_no_face" if has_none else "may_show_face"].append(first["id"])


def _decide_series(row: dict[str, str], series: Json | None, decisions: Json) -> None:
    key = row["id"]
    leave_out = _is_marked(row["leave_out"])
    if series is None:
        if leave_out or row["masks"]:  # its images may be in the review under another id
            raise LocalFault(
                f"The review has no series {key}, so this row cannot be applied.",
                "If the series is gone, delete the row.",
            )
        return
    if leave_out != (series["why"] == "chosen"):
        decisions["leave_out" if leave_out else "take_back"].append(key)
    before = set(map(tuple, series["masks"]))
    after = _boxes(row["masks"], series)
    if row["version"] != series["version"]:  # release 0.3.0 has listed suspects as masks
        after -= set(map(tuple, series["suspects"]))
    decisions["add_masks"] += [{"series": key, "box": box} for box in after - before]
    if row["version"] == series["version"]:  # else the table has not shown all that is there
        decisions["remove_masks"] += [{"series": key, "box": box} for box in before - after]
        if (looked_at := _is_marked(row["looked_at"])) != series["is_looked_at"]:
            decisions["looked_at" if looked_at else "not_looked_at"].append(key)


def _rows(
    file: Path, id_form: str, *names: str, optional: Sequence[str] = ()
) -> Iterator[tuple[int, dict[str, str]]]:
    """Yield each row's line number, and its id and the named cells. `optional` may be missing."""
    table = read_table(file, ["id"], errors="replace")
    headings = set(map(plain_heading, table.headings))
    names = (*names, *(name for name in optional if plain_heading(name) in headings))
    seen = dict[str, dict[str, str]]()
    columns = {name: table.column(name) for name in ("id", *names)}
    for table_row in table.rows:
        row = {name: table_row.cells[at].lower() for name, at in columns.items()}
        with _at(file, table_row.line):
            if any(row.values()) and not re.fullmatch(id_form, row["id"]):
                raise LocalFault("The row's id is missing or changed.", "Undo that change.")
            if seen.setdefault(row["id"], row) != row:
                raise LocalFault("An earlier row has this id, and differs.", "Keep one of them.")
        yield table_row.line, row


@contextmanager
def _at(file: Path, line: int) -> Iterator[None]:
    try:
        yield
    except LocalFault as fault:
        raise at_line(file, line, fault) from None


def _is_marked(cell: str) -> bool:
    if cell not in YES | NO:
        raise LocalFault(f"{cell!r} is neither x nor empty.", "Correct the cell.")
    return cell in YES


def _boxes(cell: str, series: Json) -> set[tuple[int, ...]]:
    parts = [part.replace(",", " ").split() for part in cell.split("|") if part.strip()]
    boxes = {tuple(int(n) if re.fullmatch("[0-9]{1,5}", n) else -1 for n in part) for part in parts}
    for box in boxes:
        if len(box) != 4 or min(box) < 0 or box[0] >= series["columns"] or box[1] >= series["rows"]:
            raise LocalFault(
                f"{cell!r} does not describe masks within this image.",
                "Write left, top, width and height of each, as in 0 0 200 40 | 10 300 80 20.",
            )
    return boxes
