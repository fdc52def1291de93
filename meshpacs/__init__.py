"""meshpacs: every clinic keeps its own archive; together they act as one.

`meshpacs.connect()` returns a client for the node on this host; see `meshpacs help python`.
"""

__version__ = "0.11.0"
"""The release's version. It is set here alone."""


def __getattr__(name: str) -> object:
    """Import the client on first use, because every command imports this file."""
    from importlib import import_module

    if name == "connect":
        return import_module("meshpacs.client").connect
    if name == "errors":
        return import_module("meshpacs.errors")
    raise AttributeError(f"module 'meshpacs' has no attribute {name!r}")


def __dir__() -> list[str]:
    return sorted({*globals(), "connect", "errors"})
