"""A review as files: two tables for a spreadsheet, and a page with the pictures.

Rows are recognized by their `id`, because spreadsheets turn words into numbers and dates, and lose
characters that their encoding lacks.
"""

import csv
import hashlib
import io
import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from html import escape
from pathlib import Path

from meshpacs.cli.output import Json
from meshpacs.common.disk import disk_faults, write_durably
from meshpacs.common.errors import LocalFault
from meshpacs.common.text_files import text_lines

WORDS, SERIES = "words.csv", "series.csv"

YES = frozenset({"x", "yes", "y", "ja", "j", "1", "true", "wahr"})
NO = frozenset({"", "no", "n", "nein", "0", "false", "falsch"})

PAGE = """<!doctype html><html lang="en"><meta charset="utf-8"><title>Review</title>
<style>
body { font: 15px/1.45 system-ui, sans-serif; margin: 24px; color-scheme: light dark }
h2 { font-size: 16px; margin: 28px 0 4px } input { width: 40em; max-width: 80% }
svg { width: 520px; max-width: 100%; margin: 6px 6px 0 0; cursor: crosshair; user-select: none }
rect { fill: #f004; stroke: red; stroke-width: 2; vector-effect: non-scaling-stroke }
</style>
<h1>Review</h1>
<p>This folder identifies patients. Do not pass it on.</p>
<ol><li>In <a href="words.csv">words.csv</a>, put an x under <b>keep</b> for each word that
identifies nobody. The others become X.
<li>Look for text in the pictures below. Masks are red. Drag over text to draw another, and copy the
line into the column <b>masks</b> of <a href="series.csv">series.csv</a>. Each mask is left, top,
width and height.
<li>There, put an x under <b>looked_at</b> or <b>leave_out</b>. Save both tables as CSV, and repeat
the command.</ol>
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


def write_tables(folder: Path, view: Json, picture: Callable[[str, int], bytes]) -> None:
    """Write a review into a folder. `picture` returns one of a series as a JPEG file."""
    words = (
        (_mark(is_set=each["is_ticked"]), each["word"], each["patients"], each["attribute"],
         each["example"], _word_id(each["word"]))
        for each in view["words"]
    )  # fmt: skip
    series = (
        (each["id"], _mark(is_set=each["is_looked_at"]), _mark(is_set=each["why"] == "chosen"),
         _masks(each), _mark(is_set=each["why"] == "may_have_text"), each["modality"],
         each["description"], each["model"], f"{each['columns']}x{each['rows']}",
         each["instances"], each["version"])
        for each in view["series"]
    )  # fmt: skip
    with disk_faults(folder):
        folder.mkdir(0o700, parents=True, exist_ok=True)
        (folder / "pictures").mkdir(0o700, exist_ok=True)
        _write(folder / WORDS, "keep word patients attribute example id", words)
        head = (
            "id looked_at leave_out masks waits modality description model size instances version"
        )
        _write(folder / SERIES, head, series)
        sections = []
        for each in (each for each in view["series"] if each["pictures"]):
            paths = [f"pictures/{each['id']}-{number}.jpg" for number in range(each["pictures"])]
            for number, path in enumerate(paths):
                (folder / path).write_bytes(picture(each["id"], number))
            sections.append(_section(each, paths))
        (folder / "index.html").write_text(PAGE.replace("SECTIONS", "\n".join(sections)), "utf-8")


def _section(series: Json, paths: Sequence[str]) -> str:
    size = f'width="{series["columns"]}" height="{series["rows"]}"'
    masks = "".join(
        '<rect x="{}" y="{}" width="{}" height="{}"/>'.format(*box) for box in series["masks"]
    )
    pictures = "".join(
        f'<svg viewBox="0 0 {series["columns"]} {series["rows"]}">'
        f'<image href="{path}" {size} preserveAspectRatio="none"/><g>{masks}</g></svg>'
        for path in paths
    )
    title = escape(" · ".join(filter(None, map(series.get, ("id", "modality", "description")))))
    waits = " (left out until it is looked at)" * (series["why"] == "may_have_text")
    field = f'<label>masks <input value="{_masks(series)}"></label>'
    return f"<section><h2>{title}{waits}</h2>{field}<div>{pictures}</div></section>"


def _write(file: Path, head: str, rows: Iterable[Sequence[object]]) -> None:
    writer = csv.writer(text := io.StringIO())
    writer.writerow(head.split())
    for row in rows:  # an apostrophe keeps a spreadsheet from running a text as a formula
        writer.writerow(re.sub(r"(^|[;\t])(?=\s*[-=+@])", r"\1'", str(cell)) for cell in row)
    write_durably(file, text.getvalue().encode("utf-8-sig"))


def _mark(*, is_set: bool) -> str:
    return "x" if is_set else ""


def _masks(series: Json) -> str:
    return " | ".join(" ".join(map(str, box)) for box in series["masks"])


def _word_id(word: str) -> str:
    return "w" + hashlib.sha256(word.encode()).hexdigest()[:16]


def read_tables(folder: Path, view: Json) -> Json:
    """The decisions by which the tables in a folder differ from the review.

    Raises:
        LocalFault: a table is missing, or has a cell that is not understood.
    """
    decisions: Json = defaultdict(list)
    words = {_word_id(each["word"]): each for each in view["words"]}
    for where, row in _rows(folder / WORDS, ("id", "keep")):
        word, keep = words.get(row["id"]), _is_marked(row["keep"], where)
        if word and keep != word["is_ticked"]:
            decisions["tick" if keep else "untick"].append(word["word"])
    all_series = {each["id"]: each for each in view["series"]}
    for where, row in _rows(folder / SERIES, ("id", "looked_at", "leave_out", "masks", "version")):
        if (series := all_series.get(key := row["id"])) is None:
            continue
        if (leave_out := _is_marked(row["leave_out"], where)) != (series["why"] == "chosen"):
            decisions["leave_out" if leave_out else "take_back"].append(key)
        before, after = set(map(tuple, series["masks"])), _boxes(row["masks"], where, series)
        decisions["add_masks"] += [{"series": key, "box": box} for box in after - before]
        if row["version"] == series["version"]:  # else the table has not shown all that is there
            decisions["remove_masks"] += [{"series": key, "box": box} for box in before - after]
            if (looked_at := _is_marked(row["looked_at"], where)) != series["is_looked_at"]:
                decisions["looked_at" if looked_at else "not_looked_at"].append(key)
    return dict(decisions)


def _rows(file: Path, needed: Sequence[str]) -> Iterator[tuple[str, dict[str, str]]]:
    """The place and the needed cells of each row."""
    try:
        with file.open("rb") as opened, text_lines(opened, str(file)) as lines:
            first = lines.readline()
            delimiter = max(",;\t", key=first.count)
            head = [cell.strip().lower() for cell in next(csv.reader([first], delimiter=delimiter))]
            if missing := [name for name in needed if name not in head]:
                what = f"{file} has no column {missing[0]}."
                raise LocalFault(what, "Keep the first row as it was written.")
            for line, cells in enumerate(csv.reader(lines, delimiter=delimiter), 2):
                row = dict(zip(head, cells, strict=False))
                yield f"{file}, row {line}", {name: row.get(name, "").strip() for name in needed}
    except (OSError, csv.Error) as error:
        why = getattr(error, "strerror", error)
        raise LocalFault(f"{file} cannot be read: {why}.", "Save it there as CSV.") from error


def _is_marked(cell: str, where: str) -> bool:
    if cell.lower() not in YES | NO:
        raise LocalFault(f"{where}: {cell!r} is neither x nor empty.", "Correct the cell.")
    return cell.lower() in YES


def _boxes(cell: str, where: str, series: Json) -> set[tuple[int, ...]]:
    parts = [part.replace(",", " ").split() for part in cell.split("|") if part.strip()]
    boxes = {tuple(int(n) if re.fullmatch("[0-9]{1,5}", n) else -1 for n in part) for part in parts}
    for box in boxes:
        if len(box) != 4 or min(box) < 0 or box[0] >= series["columns"] or box[1] >= series["rows"]:
            raise LocalFault(
                f"{where}: {cell!r} are no masks in this image.",
                "Write left, top, width and height of each, as in 0 0 200 40 | 10 300 80 20.",
            )
    return boxes
