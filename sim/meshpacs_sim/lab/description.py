"""Describes scenarios: one of them in words, and all keys that they can have.

`described` is the text of `meshpacs-sim describe`. `tables` has the reference of all keys, for
`meshpacs-sim keys` and docs/simulator-keys.md. Both read the docstrings of the dataclasses and of
their fields, so they always agree with the code. To write the page:

    python -m meshpacs_sim.lab.description docs/simulator-keys.md
"""

import ast
import importlib
import inspect
import re
import sys
import textwrap
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import MISSING, Field, dataclass, fields, is_dataclass
from itertools import groupby
from pathlib import Path
from typing import Annotated, Any, Literal, get_args, get_origin, get_type_hints

import msgspec

from meshpacs_sim.lab import toml_tables
from meshpacs_sim.lab.grid import Grid, SweepTable, brief
from meshpacs_sim.lab.scenario import Content, Scenario
from meshpacs_sim.lab.topology import Snap
from meshpacs_sim.simulation.adversaries import NoAdversaries
from meshpacs_sim.strategies.catalogue import PLAIN
from meshpacs_sim.strategies.placement import GivenCounts, NoReplication
from meshpacs_sim.workload.models import Workload

WIDTH = 100
"""Columns of the text for terminals."""

MAX_LISTED = 7
"""Maximum values that a sentence lists: enough for a week. Longer lists are given by length."""


# ---- a scenario in words


def described(sweep: Grid) -> str:
    """A scenario and its sweep in words, with a paragraph for each table."""
    base = sweep.typical
    paragraphs = [base.name, *([base.about] if base.about else []), *_paragraphs(base)]
    if len(sweep.points) > 1:
        paragraphs.append(_sweep(sweep))
    return (
        "\n\n".join(textwrap.fill(" ".join(paragraph.split()), WIDTH) for paragraph in paragraphs)
        + "\n"
    )


def _paragraphs(scenario: Scenario) -> Iterator[str]:
    if scenario.viewers.count:
        yield _in_words(scenario.viewers)
        yield f"Latency: {_in_words(scenario.roads)}"
        yield f"Seed {scenario.seed}."
        return
    mesh = scenario.mesh
    own_overlay = mesh.repaired
    nodes = f"{mesh.size:,} nodes"
    if isinstance(mesh.topology, Snap) and not own_overlay:
        nodes = "the nodes of a file"
    code = "the protocol code of real nodes" if scenario.fidelity == "engine" else "compiled models"
    wanted = mesh.own_topology.neighbours
    links = f"The nodes build their overlay themselves (neighbours {wanted})."
    if not own_overlay:
        links = f"Topology: {_in_words(mesh.topology)}"
    yield f"Mesh: {nodes}, simulated with {code}. {links}"
    yield f"Search: {_in_words(scenario.search)}"
    if scenario.copies.days:
        yield _copies(scenario)
    elif isinstance(scenario.workload, Workload):
        yield _content(scenario.content)
    yield f"Workload: {_in_words(scenario.workload)}"
    if scenario.lists.clinics:
        yield f"Lists: {_in_words(scenario.lists)}"
    yield f"Churn: {_in_words(scenario.churn)}"
    from_file = isinstance(mesh.topology, Snap) and mesh.topology.latency and not own_overlay
    others = "That of the file between neighbours. Between other nodes: " if from_file else ""
    if scenario.uses_coordinates and not own_overlay:
        given = "That of the file between neighbours, or else by" if from_file else "By"
        others = f"{given} the length of the link, if the file has coordinates. Otherwise: "
    yield f"Latency: {others}{_in_words(scenario.roads)}"
    if not scenario.links.is_ideal:
        yield f"Links: {_in_words(scenario.links)}"
    if scenario.adversaries != NoAdversaries():
        yield f"Adversaries: {_in_words(scenario.adversaries)}"
    for fault in scenario.faults:
        values = ((field.name, getattr(fault, field.name)) for field in fields(fault)[2:])
        others = ", ".join(f"{name} {_short(value)}" for name, value in values if value)
        yield f"Fault: {fault.kind} after {fault.at_s:,g} s ({others})."
    yield _measure(scenario)


def _content(content: Content) -> str:
    popularity = "All are searched for equally often."
    if content.zipf:
        popularity = f"The i-th is searched for in proportion to 1 / i^{content.zipf:g} (Zipf)."
    if not isinstance(content.placement, GivenCounts):
        holders = f"with copies at random nodes. {popularity} {_in_words(content.placement)}"
    else:
        *first, last = (f"{count:,}" for count in content.copies)
        nodes = "1 random node" if content.copies == (1,) else f"{last} random nodes"
        if first:
            nodes = f"{', '.join(first)} or {last} random nodes in turn"
        holders = f"each held by {nodes}. {popularity}"
    if not isinstance(content.replication, NoReplication):
        holders += (
            f" Before the run, {content.earlier_searches:,} searches by random walkers leave "
            f"copies: {_in_words(content.replication)}"
        )
    return f"Content: {content.contents:,} studies, {holders}"


def _copies(scenario: Scenario) -> str:
    table = scenario.copies
    strategy = brief(scenario.tree["copies"]["strategy"])
    if not isinstance(scenario.workload, Workload):
        return (
            f"Copies: the studies of the workload are kept by the strategy {strategy}, from "
            f"{table.days:,} days before the searches on. Between {table.least} and {table.most} "
            "clinics should hold a study. A clinic fetches the latest study that it has found."
        )
    return (
        f"Copies: for {table.days:,} days, and then during the searches, each clinic stores "
        f"{table.studies_a_day:,} studies of {table.study_mb:g} MB a day; copies are kept by the "
        f"strategy {strategy}. Between {table.least} and {table.most} clinics should hold a "
        f"study. {table.lost_disks_percent} % of the disks are lost in a year. The searches are "
        f"for {scenario.content.contents:,} of these studies, rare and popular ones in turn."
    )


def _measure(scenario: Scenario) -> str:
    measure = scenario.measure
    text = f"Measured: {measure.queries:,} queries after {measure.warm_up_s:g} s"
    if measure.duration_s:
        text += f", within {measure.duration_s:,g} s"
    if measure.warm_up_queries:
        text += f", of which the first {measure.warm_up_queries:,} are warm-up"
    if measure.half_width:
        text += (
            f"; fewer if the {measure.confidence:.0%} interval of {measure.of} is at most "
            f"±{measure.half_width:.1%} of the mean, checked every {measure.batch:,} queries"
        )
    return f"{text}. Seed {scenario.seed}."


def _sweep(sweep: Grid) -> str:
    values: dict[str, dict[str, None]] = {}
    for point in sweep.points:
        for key, value in point.values.items():
            values.setdefault(key, {})[brief(value)] = None
    seeds = list(dict.fromkeys(point.scenario.seed for point in sweep.points))
    if len(seeds) > 4 and seeds == list(range(seeds[0], seeds[-1] + 1)):
        listed = f"{seeds[0]} to {seeds[-1]}"
    else:
        listed = ", ".join(map(str, seeds[:8])) + (", …" if len(seeds) > 8 else "")
    text = f"Sweep: {len(sweep.points):,} runs with seed{'s' if len(seeds) > 1 else ''} {listed}"
    if values:
        varied = "; ".join(f"{key}: {', '.join(texts)}" for key, texts in values.items())
        text += f" and these values instead of the ones above: {varied}"
    return f"{text}."


def _in_words(value: Any) -> str:
    """The description of a table's class, by its docstring, and its parameters."""
    text = _summary(type(value))
    values = {field.name: getattr(value, field.name) for field in fields(value)}
    parameters = ", ".join(
        f"{name} {_short(inner)}" for name, inner in values.items() if inner not in (None, "")
    )
    return f"{text.rstrip('.')} ({parameters})." if parameters else text


def _short(value: Any) -> str:
    if isinstance(value, list | tuple):
        if len(value) > MAX_LISTED or any(map(is_dataclass, value)):
            return f"({len(value)} values)"
        return ", ".join(map(_short, value)) or "none"
    return f"{value:,}" if isinstance(value, int) and not isinstance(value, bool) else str(value)


# ---- the reference of all keys


@dataclass(frozen=True, slots=True)
class Key:
    """The reference entry of one scenario key."""

    name: str
    kind: str
    """Type and bounds of the value."""
    default: str
    """The default in TOML; empty if the key is required, and `UNSET` if it has no value."""
    means: str


@dataclass(frozen=True, slots=True)
class TableReference:
    """All keys of one table."""

    table: str
    """The table's name, and the value that selects it: `mesh.topology, kind = "grid"`."""
    about: str
    keys: tuple[Key, ...]


UNSET = "not set"
"""The default of an optional key that has no value unless a file gives it one."""

EACH = ", each"
"""Suffix of the name of a table that can occur several times, such as `[[links.lines]]`."""


def tables(kind: type = Scenario, path: str = "") -> Iterator[TableReference]:
    """All tables of a file that a dataclass describes, the outermost first."""
    hints = get_type_hints(kind, include_extras=True)
    yield _table(path, kind)
    yield from _lists(path, kind)
    for field in fields(kind):
        inner_path = toml_tables.join(path, field.name)
        hint = toml_tables.required(hints[field.name])
        choice = toml_tables.one_of(hint)
        if choice is not None:
            catalogues: list[tuple[str, Mapping[str, type]]] = [("", choice.classes)]
            for value, classes in choice.other_classes.items():
                catalogues.append((f" ({choice.depends_on} {value})", classes))
            for condition, classes in catalogues:
                for name, selected in classes.items():
                    yield _table(f'{inner_path}, {choice.key} = "{name}"{condition}', selected)
            for _, classes in catalogues:
                for selected in classes.values():
                    yield from _lists(inner_path, selected)
        elif is_dataclass(hint) and isinstance(hint, type):
            yield from tables(hint, inner_path)
    if kind is Scenario:
        yield from tables(SweepTable, "sweep")


def _table(name: str, kind: type) -> TableReference:
    return TableReference(name, _summary(kind), tuple(_keys(kind)))


def _lists(path: str, kind: type) -> Iterator[TableReference]:
    """The references of a dataclass's arrays of tables, such as `[[links.lines]]`."""
    hints = get_type_hints(kind, include_extras=True)
    for field in fields(kind):
        inner = get_args(hints[field.name])[:1] if get_origin(hints[field.name]) is tuple else ()
        if inner and is_dataclass(inner[0]) and isinstance(inner[0], type):
            yield _table(toml_tables.join(path, field.name) + EACH, inner[0])


def _keys(kind: type) -> Iterator[Key]:
    hints = get_type_hints(kind, include_extras=True)
    texts = _field_docstrings(kind)
    for field in fields(kind):
        hint = toml_tables.required(hints[field.name])
        if toml_tables.one_of(hint) is not None or not is_dataclass(hint):
            yield Key(field.name, _kind(hint), _default(field, hint), texts.get(field.name, ""))


def _default(field: "Field[Any]", hint: Any) -> str:
    value = field.default
    if value is MISSING:
        if field.default_factory is MISSING:
            return ""
        value = field.default_factory()
    choice = toml_tables.one_of(hint)
    if choice is not None and not choice.words:
        return f'{{ {choice.key} = "{PLAIN if value is None else choice.name_of(value)}" }}'
    if value is None:
        return UNSET
    return toml_tables.value_to_toml(msgspec.to_builtins(value))


def _kind(hint: Any) -> str:
    """Type and bounds of a field."""
    if choice := toml_tables.one_of(hint):
        words = "".join(f'`"{word}"`, ' for word in choice.words)
        return f"{words}or a table" if words else "table"
    if get_origin(hint) is Annotated:
        inner, *marks = get_args(hint)
        return _kind(inner) + "".join(map(_bounds, marks))
    if get_origin(hint) is Literal:
        return ", ".join(f'`"{word}"`' for word in get_args(hint))
    if get_origin(hint) is tuple:
        return f"list of: {_kind(get_args(hint)[0])}"
    if get_args(hint) and get_origin(hint) is not dict:
        return " or ".join(_kind(option) for option in get_args(hint) if option is not type(None))
    names = {int: "integer", float: "number", str: "text", bool: "true or false"}
    return names.get(hint, "table")


def _bounds(mark: Any) -> str:
    if not isinstance(mark, msgspec.Meta):
        return ""
    low = mark.ge if mark.ge is not None else mark.gt
    high = mark.le if mark.le is not None else mark.lt
    if low is None and high is None:
        return ""
    if high is None:
        return f", {'from' if mark.ge is not None else 'above'} {low:,}"
    upper = f"{high:,}" if high < 1 << 53 else "2^63"
    first = "" if mark.gt is None else "above "
    last = "" if mark.lt is None else "below "
    return f", {first}{low:,} to {last}{upper}"


def _summary(kind: type) -> str:
    """The first paragraph of a class's docstring, in one line."""
    return " ".join((inspect.getdoc(kind) or kind.__name__).split("\n\n")[0].split())


def _field_docstrings(kind: type) -> dict[str, str]:
    """The docstrings below the fields of a dataclass and of its base classes."""
    texts: dict[str, str] = {}
    for base in filter(is_dataclass, reversed(kind.__mro__)):
        definition = ast.parse(textwrap.dedent(inspect.getsource(base))).body[0]
        assert isinstance(definition, ast.ClassDef)
        name = ""
        for statement in definition.body:
            match statement:
                case ast.AnnAssign(target=ast.Name(id=field_name)):
                    name = field_name
                case ast.Expr(value=ast.Constant(value=str(text))) if name:
                    texts[name] = " ".join(text.split())
                    name = ""
                case _:
                    name = ""
    return texts


# ---- docs/simulator-keys.md

INTRODUCTION = """\
# Keys of scenarios and plans

All tables and keys of a [scenario](simulator.md#scenarios) and of a
[plan](simulator.md#planning-for-clinics). `meshpacs-sim keys` prints the keys of scenarios, and
`meshpacs-sim keys churn` those of one table. Each key is shown with its default, and takes
fractions only if that has a decimal point. A `percent` is from 0 to 100. Defaults
without a source are assumptions.

This page is generated: `python -m meshpacs_sim.lab.description docs/simulator-keys.md`
"""

MAX_DEFAULT = 100
"""Maximum length of a default within a list of the page; longer defaults follow the list."""


def page() -> str:
    """The text of docs/simulator-keys.md."""
    # Imported by name, because planning is a layer above this one.
    plan = importlib.import_module("meshpacs_sim.planning.plan").Plan
    parts = [INTRODUCTION, "## Scenario\n", *_sections(tables())]
    parts += ["## Plan\n", *_sections(tables(plan))]
    return "\n".join(parts)


def _sections(all_tables: Iterable[TableReference]) -> Iterator[str]:
    """A heading for each table, and below it the values that select its keys, and those keys."""
    for (name, condition), group in groupby(all_tables, _heading):
        title = f"`{name}`" if name else "Top of the file"
        yield f"### {title}{condition}\n"
        listed: dict[str, Key] = {}
        for _, alike in groupby(group, lambda table: table.keys):
            yield _block(list(alike), listed)


def _heading(table: TableReference) -> tuple[str, str]:
    """A table's name as in a file, and the fidelity that it requires."""
    name, _, choice = table.table.partition(", ")
    if table.table.endswith(EACH):
        return f"[[{name}]]", ""
    fidelity = choice.partition(" (fidelity ")[2].removesuffix(")")
    return f"[{name}]" if name else "", f' with `fidelity = "{fidelity}"`' if fidelity else ""


def _label(table: TableReference) -> str:
    """The description of a table, after the value that selects it."""
    choice = "" if table.table.endswith(EACH) else table.table.partition(", ")[2]
    label = f"**`{choice.partition(' (')[0]}`**: " if choice else ""
    return f"{label}{table.about}"


def _block(alike: list[TableReference], listed: dict[str, Key]) -> str:
    """Descriptions of tables that have the same keys, then these keys and their long defaults.

    `listed` has the latest entry of each key below this heading. A key whose entry would repeat
    that one is only named, with "as above".
    """
    lines = [line for table in alike for line in (_label(table), "")]
    table = alike[0]
    if table.keys and len(alike) > 1:
        lines += [f"The last {len(alike)} have these keys:", ""]
    repeated = [key for key in table.keys if listed.get(key.name) == key]
    lines += [_entry(key) for key in table.keys if key not in repeated]
    if repeated:
        lines.append(f"- {', '.join(f'`{key.name}`' for key in repeated)}: as above.")
    if table.keys:
        lines.append("")
    listed.update((key.name, key) for key in table.keys)
    for key in table.keys:
        if len(key.default) > MAX_DEFAULT:
            text = key.default.replace("}, {", "},\n    {")
            text = text.replace("[{", "[\n    {").replace("}]", "},\n]")
            lines += [f"Default of `{key.name}`:", "", "```toml", f"{key.name} = {text}", "```", ""]
    return "\n".join(lines)


def _entry(key: Key) -> str:
    """A key with its default as in a file, its type and its meaning."""
    if len(key.default) > MAX_DEFAULT:
        return f"- `{key.name}` ({key.kind}; default below): {key.means}"
    if not key.default:
        return f"- `{key.name}` ({key.kind}; required): {key.means}"
    if key.default == UNSET:
        return f"- `{key.name}` ({key.kind}; optional): {key.means}"
    shown_by_default = key.kind in ("integer", "text", "true or false", "table")
    choices = re.fullmatch(r'(`"\w+"`(, |$))+', key.kind) and re.findall(r"\w+", key.kind)
    shown_by_meaning = choices and all(f"`{choice}`" in key.means for choice in choices)
    shown_by_name = key.name.endswith("percent") and key.kind.endswith(", 0 to 100")
    kind = "" if shown_by_default or shown_by_meaning or shown_by_name else f" ({key.kind})"
    for word in ("integer", "number") if "." in key.default else ("integer",):
        kind = kind.replace(f"({word}, ", "(")
    return f"- `{key.name} = {key.default}`{kind}: {key.means}"


if __name__ == "__main__":
    Path(sys.argv[1]).write_text(page(), encoding="utf-8")
