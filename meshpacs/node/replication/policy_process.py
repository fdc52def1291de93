"""The process in which an `OwnPolicy` runs the user's class. Its arguments: FOLDER MODULE:CLASS.

It reads pickled calls from its standard input, and answers each with a pair: a fault, which is
empty if there is none, and the result. The first result, without a call, is `gain_hours`.
"""

import importlib
import inspect
import os
import pickle
import re
import sys
import traceback
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO

from meshpacs.common.misspelt_methods import misspelt_in
from meshpacs.common.wrong_result import WrongResult
from meshpacs.mesh.replication.checked_policy import CheckedPolicy, lot_of_uid
from meshpacs.mesh.replication.policy import Policy


def main(folder: str, name: str) -> None:
    """Answer calls until the node closes the pipe."""
    calls, answers = _take_pipes()
    module, _, class_name = name.partition(":")
    sys.path.append(folder)

    def answer(*, fault: str = "", result: object = None) -> None:
        answers.write(pickle.dumps((fault, result)))
        answers.flush()

    try:
        own = _load(module, class_name)
        answer(result=float(own.gain_hours))
    except BaseException as error:  # noqa: BLE001
        answer(fault=f"{type(error).__name__}: {error!s:.200}{_place(error, module)}")
        return
    policy = CheckedPolicy(own, lot_of_uid)
    while True:
        try:
            method, arguments = pickle.load(calls)  # noqa: S301
        except EOFError:
            return
        try:
            answer(result=getattr(policy, method)(*arguments))
        except WrongResult as error:
            answer(fault=error.rule)
        except BaseException as error:  # noqa: BLE001
            # From the first call on, the text of an error may name a study.
            answer(fault=f"{method}(): {type(error).__name__}{_place(error, module)}")


def _take_pipes() -> tuple[BinaryIO, BinaryIO]:
    """Move the pipes to other descriptors, so that a policy's `print` does not disturb them."""
    pipes = os.fdopen(os.dup(0), "rb"), os.fdopen(os.dup(1), "wb")
    nothing = os.open(os.devnull, os.O_RDWR)
    os.dup2(nothing, 0)
    os.dup2(nothing, 1)
    return pipes


def _load(module: str, class_name: str) -> Policy:
    kind = getattr(importlib.import_module(module), class_name)
    if not (isinstance(kind, type) and issubclass(kind, Policy)):
        raise TypeError(f"{class_name} is not a subclass of Policy")
    with suppress(OSError):  # a module may come without its source
        files = {inspect.getfile(base) for base in kind.__mro__ if issubclass(base, Policy)}
        source = b" ".join(Path(file).read_bytes() for file in files).decode(errors="replace")
        for warning in misspelt_in(kind, dir(Policy), re.findall(r"\w+", source).count):
            raise TypeError(warning)
    return kind()


def _place(error: BaseException, module: str) -> str:
    """The last line of a module in an error's traceback, in parentheses; empty if there is none."""
    places = [
        f" ({Path(frame.f_code.co_filename).name}:{line})"
        for frame, line in traceback.walk_tb(error.__traceback__)
        if frame.f_globals.get("__name__") == module
    ]
    return places[-1] if places else ""


if __name__ == "__main__":
    main(*sys.argv[1:])
