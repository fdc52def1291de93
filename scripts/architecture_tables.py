"""The layers in docs/architecture.md, from the import contracts and the docstrings of packages.

`update_references.py` writes them.
"""

import ast
import re
import tomllib
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]

Row = tuple[str, ...]


def tables() -> dict[str, list[Row]]:
    """The rows of each table, by its name. The first row is the heading."""
    heading = ("layer", "part", "contents")
    return {"layers": [heading, *_parts("meshpacs", "meshpacs.mesh")]}


def _parts(package: str, *expanded: str) -> Iterator[Row]:
    """A row for each part of a package, and for the parts of the `expanded` ones among them."""
    folder = ROOT.joinpath(*package.split("."))
    for number, name in _layers(package):
        yield str(number), *_described(folder, name)
        if f"{package}.{name}" in expanded:
            for inner_number, inner in _layers(f"{package}.{name}"):
                yield f"{number}.{inner_number}", *_described(folder, f"{name}/{inner}")


def _layers(package: str) -> Iterator[tuple[int, str]]:
    """The parts in a package's contract, each with the number of its layer; 1 is the highest."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
    contracts = project["tool"]["importlinter"]["contracts"]
    (layers,) = (each["layers"] for each in contracts if each.get("containers") == [package])
    for number, layer in enumerate(layers, 1):
        for name in layer.split(" | "):
            yield number, name


def _described(folder: Path, part: str) -> tuple[str, str]:
    """The path of a package or module, and the first line of its docstring without citations."""
    is_package = (folder / part / "__init__.py").exists()
    file = folder / (f"{part}/__init__.py" if is_package else f"{part}.py")
    docstring = ast.get_docstring(ast.parse(file.read_text(encoding="utf-8"))) or ""
    summary = re.sub(r" \((docs/|PROTOCOL |PS3\.)[^)]*\)", "", docstring.partition("\n")[0])
    return f"`{part}/`" if is_package else f"`{part}.py`", summary
