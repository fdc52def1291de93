"""Finds the templates of all messages in the source, without running it.

A message is an argument `what` or `mend` of an error or a `Problem`, or a call of `phrase`,
`joined`, `naming` or `counted`. Names are followed to the literals that they stand for.
"""

import ast
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from fnmatch import fnmatch
from functools import cache
from pathlib import Path

import meshpacs
from meshpacs.common.phrases import PLACEHOLDER

ROOT = Path(meshpacs.__file__).parent

NOT_ON_THE_PAGE = (
    # Commands, and the parts of a node that only commands use.
    "cli/*", "admin_client/*", "client/*", "daemon.py", "web/admin_*", "*/admin_routes.py",
    "archive/export.py", "archive/file_import/o*", "*/backup/old_home*", "*/backup/decryption.py",
    "*/export/archive_*", "node/replication/disk*", "*/s3/bucket_setup.py", "*/datasets/folder.py",
    "*/datasets/lists.py", "deidentification/folders.py",
    "node/membership/founders.py", "dicom/scu/storage_commitment.py", "*/key_file.py",
    "common/decision_rows.py", "features/export/decisions.py", "upgrades/steps.py",
    # Answers to other programs: DICOM, DICOMweb, a visitor's browser, a router.
    "dicom/protocol/*", "dicom/scp/c_*", "dicom/scp/study_sender.py", "dicom/scp/worklist_files.py",
    "dicom/scp/accepted_association.py", "dicom/scp/storage_commitment.py", "json_xml/*",
    "query/parser.py", "node/worklist/work_item*", "web/dicomweb/*/*", "web/dicomweb/ups_rs.py",
    "web/sharing/direct_channels.py", "web/sharing/stored_annotations.py", "*/port_mapping.py",
    "*/upnp_worker.py",
    # Diagnoses of an instance's bytes, and of programming errors.
    "transcoding/*", "compression/*", "mesh/protocol/codec.py", "mesh/transport/noise.py",
)  # fmt: skip
"""Files whose errors stay English, and may be f-strings. So does each `PeerFault`: it describes a
breach of a protocol, for developers. A `Problem` or `phrase` is translated wherever it is."""

PHRASES = "common/phrases.py"
TEXT_METHODS = {"join", "strip", "rstrip", "format", "removesuffix", "replace", "capitalize"}


class Module:
    """A parsed file, with its definitions and imports by name."""

    def __init__(self, file):
        self.file, self.name = file, file.relative_to(ROOT).as_posix()
        self.tree = ast.parse(file.read_text("utf-8"))
        self.calls, self.imports, self.definitions, self.assigned = [], {}, {}, {}
        self._index(self.tree, self.tree)

    def _index(self, node, scope):
        node.home, node.scope = self, scope
        match node:
            case ast.Call():
                self.calls.append(node)
            case ast.ImportFrom(module=str(name)) if name.startswith("meshpacs."):
                self.imports |= dict.fromkeys((each.name for each in node.names), name)
            case ast.ClassDef() | ast.FunctionDef() | ast.AsyncFunctionDef():
                self.definitions[node.name] = node
            case ast.Assign(targets=targets):
                for target in targets:
                    self._assign(scope, target, node.value)
            case ast.AnnAssign(value=ast.expr()) | ast.NamedExpr():
                self._assign(scope, node.target, node.value)
            case ast.AugAssign():
                self._assign(scope, node.target, node)
            case ast.Return(value=ast.expr()):
                self.assigned.setdefault((scope, "return"), []).append(node.value)
        inner = node if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) else scope
        for child in ast.iter_child_nodes(node):
            child.parent = node
            if isinstance(child, (ast.Name, ast.Constant)):  # most, and quickly
                child.home, child.scope = self, inner
            elif child._fields:
                self._index(child, inner)

    def _assign(self, scope, target, value):
        match target, value:
            case ast.Name(), _:
                self.assigned.setdefault((scope, target.id), []).append(value)
            case ast.Attribute(value=ast.Name(id="self")), _:
                self.assigned.setdefault(("self", target.attr), []).append(value)
            case ast.Tuple(), ast.Subscript():  # a row of a table
                for name in target.elts:
                    self._assign(scope, name, value)
            case ast.Tuple(), ast.Tuple():
                for pair in zip(target.elts, value.elts, strict=False):
                    self._assign(scope, *pair)

    def definer(self, name):
        """The module that defines a name which this one uses."""
        path = self.imports.get(name, "").removeprefix("meshpacs.").replace(".", "/")
        return modules().get(f"{path}.py", self)


@cache
def modules():
    return {each.name: each for each in map(Module, sorted(ROOT.rglob("*.py")))}


def callee(call):
    """The definition of the function, class or own method that is called; None if unknown."""
    match call.func:
        case ast.Name(id=name):
            return call.home.definer(name).definitions.get(name)
        case ast.Attribute(value=ast.Name(id="self"), attr=name):
            return call.home.definitions.get(name)
    return None


def ancestry(definition):
    """A class and its base classes."""
    if isinstance(definition, ast.ClassDef):
        yield definition
        for name in (getattr(base, "id", "") for base in definition.bases):
            yield from ancestry(definition.home.definer(name).definitions.get(name))


def arguments(call, function):
    """The arguments of a call by the names of their parameters."""
    names = [each.arg for each in function.args.args if each.arg != "self"]
    return dict(zip(names, call.args, strict=False)) | {k.arg: k.value for k in call.keywords}


def literals(node, seen=()):
    """The string literals that an expression can stand for, and what builds a string of parts."""
    if node in seen:
        return
    module, sources = node.home, []
    match node:
        case ast.Constant(value=str()) | ast.JoinedStr() | ast.AugAssign(op=ast.Add()):
            yield node
        case ast.BinOp(op=ast.Add()) if any(literals(node.left, (*seen, node))) or any(
            literals(node.right, (*seen, node))
        ):
            yield node
        case ast.Call(func=ast.Attribute(attr=method)) if method in TEXT_METHODS:
            yield node
        case ast.IfExp():
            sources = [node.body, node.orelse]
        case ast.BoolOp() | ast.Dict():
            sources = node.values
        case ast.Subscript() | ast.Starred() | ast.Await():
            sources = [node.value]
        case ast.Tuple() | ast.List():
            sources = node.elts
        case ast.Attribute(value=ast.Name(id="self")):
            sources = module.assigned.get(("self", node.attr), [])
        case ast.Call(func=ast.Attribute(attr="get")):
            sources = [node.func.value, *node.args[1:]]
        case ast.Call() if (function := callee(node)) and function.home.name != PHRASES:
            sources = function.home.assigned.get((function, "return"), [])
        case ast.Name():
            sources = _meanings(node.id, node.scope)
    for source in sources:
        yield from literals(source, (*seen, node))


def _meanings(name, scope):
    """What is assigned to a name, or passed for it within its module."""
    module = scope.home
    if scope is module.tree:
        home = module.definer(name)
        return home.assigned.get((home.tree, name), [])
    found = list(module.assigned.get((scope, name), []))
    if name in (each.arg for each in scope.args.args + scope.args.kwonlyargs):
        calls = [arguments(call, scope) for call in module.calls if callee(call) is scope]
        return found + [each[name] for each in calls if name in each]
    return found or _meanings(name, scope.scope)


@dataclass
class Message:
    """A call that makes a message: the expressions of its texts, and of its values by name."""

    call: ast.Call
    texts: list[ast.expr]
    is_shown: bool = True
    values: dict[str, ast.expr] = field(default_factory=dict)


def messages() -> Iterator[Message]:
    for module in modules().values():
        for call in module.calls if module.name != PHRASES else ():
            if (message := _message(call)) is not None:
                yield message


def _message(call):
    definition = callee(call)
    if getattr(call.func, "attr", "") == "__init__":  # of the base class
        _, definition, *_ = *ancestry(call.scope.parent), None
    classes = {each.name: each for each in ancestry(definition)}
    if definition is not None and definition.home.name == PHRASES:
        if definition.name == "naming":
            return Message(call, call.args[:1], values={"names": call.args[1]})
        values = {k.arg: k.value for k in call.keywords if definition.name == "phrase"}
        is_text = definition.name in ("phrase", "joined")
        return Message(call, call.args if is_text else [], values=values)
    if "Problem" in classes:
        texts = call.args[1:3] + [k.value for k in call.keywords if k.arg in ("what", "mend")]
        message = Message(call, texts)
    elif "MeshError" in classes:
        methods = (method for each in classes.values() for method in each.body)
        init = next(each for each in methods if getattr(each, "name", "") == "__init__")
        texts = [text for name, text in arguments(call, init).items() if name in ("what", "mend")]
        is_hidden = any(fnmatch(call.home.name, each) for each in NOT_ON_THE_PAGE)
        message = Message(call, texts, not is_hidden and "PeerFault" not in classes)
    else:
        return None
    if getattr(call.parent, "attr", "") == "format":
        message.values = {k.arg: k.value for k in call.parent.parent.keywords}
    return message


def placeholders(template):
    return {found["name"] for found in PLACEHOLDER.finditer(template)}


def has_words(template):
    """Whether there is anything to translate outside of placeholders and commands."""
    return bool(re.search("[A-Za-z]{2}", re.sub(r"\{\w+[^}]*\}|`[^`]*`", "", template)))


def place(node):
    return f"{node.home.name}:{node.lineno}"


@cache
def templates():
    """All templates in the order of the source, each with the messages that use it."""
    found = {}
    for message in messages():
        texts = [each for text in message.texts for each in literals(text)]
        keys = [each.value for each in texts if isinstance(each, ast.Constant)]
        if getattr(message.call.func, "id", "") == "counted":
            nouns = (each for noun in message.call.args[1:] for each in literals(noun))
            keys = [f"{{n}} {each.value}" for each in nouns]
        for key in filter(has_words, keys):
            found.setdefault(key, []).append(message)
    return found


def _is_english(node):
    """Whether a literal in an expression has a word beside a space, unlike a key or a command."""
    texts = [each.value for each in ast.walk(node) if isinstance(each, ast.Constant)]
    texts = [each for each in texts if isinstance(each, str) and not each.startswith("meshpacs ")]
    return any(re.search("[a-z]{2} | [a-z]{2}", each) for each in texts)


def untranslatable():
    """The expressions that put English on the page which is no template, each with its message."""
    for message in messages():
        if not message.is_shown:
            continue
        for text in message.texts:
            yield from ((n, message) for n in literals(text) if not isinstance(n, ast.Constant))
        for value in message.values.values():
            yield from ((n, message) for n in literals(value) if _is_english(n))
