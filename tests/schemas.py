"""Prints the SQL scripts of the meshpacs that Python imports, as JSON. It runs with any release."""

import json
from importlib import import_module
from pathlib import Path

import meshpacs


def scripts() -> list[str]:
    """The SQL files, and the modules' constants that create something."""
    package = Path(meshpacs.__file__).parent
    found = [file.read_text(encoding="utf-8") for file in package.rglob("*.sql")]
    for file in package.rglob("*.py"):
        if b" IF NOT EXISTS " not in file.read_bytes():
            continue
        module = import_module(".".join(file.relative_to(package.parent).with_suffix("").parts))
        for value in vars(module).values():
            statements = value if isinstance(value, tuple) else (value,)
            found.append(";\n".join(each for each in statements if isinstance(each, str)))
    return sorted({each for each in found if " IF NOT EXISTS " in each})


if __name__ == "__main__":
    print(json.dumps(scripts()))
