"""`ClinicForm`: the first form of `meshpacs setup`, and the settings that its answers give."""

from collections.abc import Mapping
from typing import Any

from meshpacs.common.addresses import is_loopback, parse_address, write_address
from meshpacs.common.structs import Frozen
from meshpacs.node.core.config import ALL_MEMBERS, COPIES_LEAST, Value
from meshpacs.web.listeners import EVERY_NETWORK, THIS_HOST

OPENABLE = ("dicom", "web", "mesh")
"""The servers that the form can open to other hosts."""


def prepared_addresses(prepared: Mapping[str, Any], server: str) -> list[tuple[str, int]]:
    """The hosts and ports that prepared settings give a server."""
    value = prepared.get(f"{server}_listen") or ()
    texts = [value] if isinstance(value, str) else value
    return [parse_address(text, any_port=True) for text in texts]


class ClinicForm(Frozen):
    """The form shows a prepared config.toml, and an answer that is not changed keeps its value."""

    prepared: Mapping[str, Any]
    """The values of that file, by field of `Config`."""
    free_ports: Mapping[str, int]
    """A port for each server, in case the file has none."""

    def initial_fields(self) -> dict[str, str]:
        ticks = {f"open_{server}": self._is_open(server) for server in OPENABLE}
        ticks["copies"] = self._least > 1
        ticks["prefetch"] = self.prepared.get("prefetch_enabled", False)
        fields = {"name": self.prepared.get("name", ""), "mesh": "found"}
        if (browse := self.prepared.get("readers_browse")) is not None:
            fields["kind"] = "one" if ALL_MEMBERS in browse else "separate"
        return fields | {name: "on" for name, is_ticked in ticks.items() if is_ticked}

    def port(self, server: str) -> int:
        addresses = prepared_addresses(self.prepared, server)
        return addresses[0][1] if addresses else self.free_ports[server]

    def copies(self, answers: Mapping[str, str]) -> int:
        """The value of `copies.least`."""
        is_ticked = "copies" in answers
        if is_ticked == (self._least > 1):
            return self._least
        return COPIES_LEAST if is_ticked else 0

    def settings(self, answers: Mapping[str, str]) -> dict[str, Value]:
        """The answers' settings, by field. Only ticked servers listen beyond this host."""
        values: dict[str, Value] = {"prefetch_enabled": "prefetch" in answers}
        if answers.get("mesh") == "join" and (issuer := answers.get("shared_issuer", "").strip()):
            values["issuer"] = issuer
        if "http_listen" not in self.prepared:
            values["http_listen"] = write_address(THIS_HOST, self.port("http"))
        for server in OPENABLE:
            field = f"{server}_listen"
            is_ticked = f"open_{server}" in answers
            if field in self.prepared and is_ticked == self._is_open(server):
                values[field] = self.prepared[field]
            else:
                host = EVERY_NETWORK if is_ticked else THIS_HOST
                address = write_address(host, self.port(server))
                values[field] = address if server == "web" else (address,)
        return values

    @property
    def _least(self) -> int:
        return int(self.prepared.get("copies_least", COPIES_LEAST))

    def _is_open(self, server: str) -> bool:
        return not all(is_loopback(host) for host, _ in prepared_addresses(self.prepared, server))
