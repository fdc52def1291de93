"""Identifies the code of a user's own classes, so that results are filed under the code that ran.

A class in a module is identified by the files of the module and of the modules beside it that it
imports. A process can outlive an edit of them (a notebook, a Dask worker), so it imports them again
when they have changed. A class in a script or notebook is identified by its code in memory: most
changes of a script do not concern the class, and a notebook has no source file.
"""

import ast
import dis
import hashlib
import importlib
import importlib.util
import inspect
import sys
import time
import traceback
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import FrozenInstanceError, fields, is_dataclass
from functools import lru_cache, partial
from pathlib import Path
from types import CodeType, FunctionType, ModuleType
from typing import Any

from meshpacs.common.errors import LocalFault
from meshpacs.common.misspelt_methods import misspelt_in
from meshpacs_sim.choices import SCRIPT
from meshpacs_sim.simulation.progress import NoProgress

OUR_PACKAGES = ("meshpacs", "meshpacs_sim")

_STARTED = time.time()

_imported: dict[str, dict[str, str]] = {}
"""For each user-defined module, the digests that its files had when it was imported."""


def import_current(name: str) -> ModuleType:
    """Import a module, and import it again if its files have changed since the last import."""
    files = _files_of(name)
    digests = _digests(files)
    loaded = [name for name, file in files.items() if _loaded_file(name) == file]
    if name in _imported:
        is_stale = _imported[name] != digests
    else:  # the user's own import may be older than the files
        is_stale = any(files[name].stat().st_mtime > _STARTED for name in loaded)
    for stale_module in loaded if is_stale else ():
        del sys.modules[stale_module]
        package, _, attribute = stale_module.rpartition(".")
        with suppress(KeyError, AttributeError):
            delattr(sys.modules[package], attribute)
    if name not in sys.modules:
        for file in files.values():
            # Python trusts its bytecode after an edit of the same size within the same second.
            with suppress(OSError):
                Path(importlib.util.cache_from_source(str(file))).unlink()
    _imported[name] = digests  # first, so that `with_own_line` knows a module whose import fails
    return importlib.import_module(name)


def code_digests(table: Any) -> dict[str, str]:
    """SHA-256 digests of the user's classes in a dataclass and its fields.

    They are keyed by file or class name.
    """
    digests = {}
    for kind in _own_classes(table):
        if kind.__module__ in SCRIPT:
            code = "\n".join(_definition(kind, set()))
            digests[f"class {kind.__qualname__}"] = hashlib.sha256(code.encode()).hexdigest()
        else:
            digests |= _digests(_files_of(kind.__module__))
    return digests


def has_notebook_class(table: Any) -> bool:
    """Whether a dataclass has a class of a notebook, which no other process can import."""
    file = _loaded_file("__main__")
    if file is not None and file.is_file():
        return False
    return any(kind.__module__ in SCRIPT for kind in _own_classes(table))


def _own_classes(table: Any) -> Iterator[type]:
    if type(table).__module__.partition(".")[0] not in OUR_PACKAGES:
        yield type(table)
    for field in fields(table):
        if is_dataclass(inner := getattr(table, field.name)):
            yield from _own_classes(inner)


def with_own_line(error: Exception, *classes: type) -> str:
    """The text of an error, with the file and line of the user's code that caused it."""
    return f"{type(error).__name__}: {error}{_own_line(error, *classes)}"


def _own_line(error: Exception, *classes: type) -> str:
    """The place of an error in the user's code, in parentheses; empty if there is none.

    That is the last line of the user's code in the traceback, or else the definition of a method
    that the error names.
    """
    places = [
        (method.__code__, method.__code__.co_firstlineno)
        for kind in classes
        for _, method in inspect.getmembers(kind, inspect.isfunction)
        if f"{method.__qualname__}()" in str(error)
    ]
    for frame, line in traceback.walk_tb(error.__traceback__):
        if (module := frame.f_globals.get("__name__")) in _imported or _is_own(module):
            places.append((frame.f_code, line))
    places = [place for place in places if place[0].co_filename != "<string>"]  # made by @dataclass
    return f" ({Path(places[-1][0].co_filename).name}, line {places[-1][1]})" if places else ""


@contextmanager
def naming_own_lines(table: Any) -> Iterator[None]:
    """Report an error in the user's classes in a dataclass as a `LocalFault` with its line."""
    try:
        yield
    except NoProgress as error:
        raise LocalFault(f"{error.what[:-1]}{_own_line(error)}.", error.mend) from error
    except Exception as error:
        text = with_own_line(error, *(classes := list(_own_classes(table))))
        if not classes or text == f"{type(error).__name__}: {error}":
            raise
        shared = "All nodes share your object. A search protocol keeps its state in node.state."
        remedy = shared if isinstance(error, FrozenInstanceError) else "Correct your class."
        raise LocalFault(f"{text}.", remedy) from error


def misspelt_methods(table: Any) -> Iterator[str]:
    """Warnings about methods of the user's classes whose names seem to be misspelt.

    Such a method is never used by its class, and its name resembles that of an inherited method.
    """
    for kind in _own_classes(table):
        ours = {name for base in kind.__mro__ if not _is_own(base.__module__) for name in dir(base)}
        yield from misspelt_in(kind, ours, partial(_mentions, kind))


def _mentions(kind: type, name: str) -> int:
    return list(_definition(kind, set())).count(repr(name))


# ---- classes in modules


def _loaded_file(name: str) -> Path | None:
    file = getattr(sys.modules.get(name), "__file__", None)
    return Path(file) if file else None


def _digests(files: dict[str, Path]) -> dict[str, str]:
    return {str(file): hashlib.sha256(file.read_bytes()).hexdigest() for file in files.values()}


def _files_of(name: str) -> dict[str, Path]:
    """The files of a module and of those that it imports from its folder, by module name."""
    top = name.partition(".")[0]
    if top in (*OUR_PACKAGES, *SCRIPT):
        return {}
    file = _loaded_file(name)
    if file is None and name not in sys.modules:
        importlib.invalidate_caches()
        spec = importlib.util.find_spec(name)
        file = Path(spec.origin) if spec and spec.origin else None
    if file is None or not file.is_file():
        return {}
    depth = name.count(".") + (1 if file.stem == "__init__" else 0)
    root = file.parents[min(depth, len(file.parents) - 1)]
    files = {name: file}
    left = [name] if file.suffix == ".py" else []
    while left:
        module = left.pop()
        package = module if files[module].stem == "__init__" else module.rpartition(".")[0]
        for imported in _imports(files[module].read_bytes(), package):
            parts = imported.split(".")
            if (
                imported in files
                or parts[0] in OUR_PACKAGES
                or (_is_library(root) and parts[0] != top)
            ):
                continue
            path = root.joinpath(*parts)
            for candidate in (path / "__init__.py", path.with_suffix(".py")):
                if imported not in files and candidate.is_file():
                    files[imported] = candidate
                    left.append(imported)
    return files


@lru_cache(maxsize=256)
def _imports(source: bytes, package: str) -> tuple[str, ...]:
    """All imported names in a module's source that may be modules.

    The result includes their parent packages, and the module's own package.
    """
    names = [package]
    with suppress(SyntaxError, ImportError):  # the import reports these
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.Import):
                names += [alias.name for alias in node.names]
            elif isinstance(node, ast.ImportFrom):
                base = importlib.util.resolve_name("." * node.level + (node.module or ""), package)
                names += [f"{base}.{alias.name}" for alias in node.names]
    return tuple(
        name.rsplit(".", cut)[0] for name in names if name for cut in range(name.count(".") + 1)
    )


def _is_library(path: Path) -> bool:
    return bool({"site-packages", "dist-packages"} & set(path.parts))


# ---- classes in scripts


def _definition(value: Any, seen: set[int]) -> Iterator[str]:
    """The code and constants of a value, and of the user's functions and classes that it uses.

    Lists, dictionaries and other objects are left out, because runs may change them.
    """
    if callable(value) or isinstance(value, classmethod):
        value = inspect.unwrap(value)
    if isinstance(value, property):
        yield from _definition(value.fget, seen)
    elif isinstance(value, int | float | str | bytes | None):
        yield repr(value)
    elif isinstance(value, tuple):
        for item in value:
            yield from _definition(item, seen)
    elif isinstance(value, frozenset):
        yield from sorted("".join(_definition(item, seen)) for item in value)
    elif isinstance(value, CodeType):
        yield from _definition((value.co_code, value.co_names, value.co_consts), seen)
    elif isinstance(value, type | FunctionType | ModuleType) and id(value) not in seen:
        seen.add(id(value))
        yield value.__name__
        if _is_own(value.__name__ if isinstance(value, ModuleType) else value.__module__):
            yield from _definition(_parts(value), seen)


def _parts(value: type | FunctionType | ModuleType) -> tuple[Any, ...]:
    if isinstance(value, FunctionType):
        used = [value.__globals__.get(name) for name in _global_names(value.__code__)]
        return value.__code__, value.__defaults__, *(value.__kwdefaults__ or {}).values(), *used
    members = [item for item in vars(value).items() if callable(item[1]) or item[0][:2] != "__"]
    return *getattr(value, "__bases__", ()), *members


def _global_names(code: CodeType) -> Iterator[str]:
    yield from (op.argval for op in dis.get_instructions(code) if op.opname == "LOAD_GLOBAL")
    for inner in code.co_consts:
        if isinstance(inner, CodeType):
            yield from _global_names(inner)


def _is_own(module: str | None) -> bool:
    if module is None or module.partition(".")[0] in (*OUR_PACKAGES, *sys.stdlib_module_names):
        return module in SCRIPT
    file = _loaded_file(module)
    return module in SCRIPT or (file is not None and not _is_library(file))
