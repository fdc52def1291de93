"""The error for an invalid return value of a method of a user-defined class."""

from collections.abc import Callable


class WrongResult(ValueError):
    """A method has returned an impossible value."""

    rule = ""
    """The message without the value, which may name a study."""


def wrong_result(method: Callable[..., object], result: object, expected: str) -> WrongResult:
    """The error that says what `method` has returned, and what was `expected`."""
    rule = f"{method.__qualname__}() must return {expected}"
    error = WrongResult(f"{rule}, not {result!r:.80}")
    error.rule = rule
    return error
