"""A rented relay, and clinics behind Linux routers that translate addresses, in namespaces."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path

from testbed.images import Study
from testbed.internet import Internet, Quality, address_of, internet
from testbed.line import device_bytes
from testbed.namespaces import (
    DEVICE,
    Clinic,
    add_address,
    add_rules,
    connect,
    entered,
    ip,
    namespace_of,
    namespaces,
    set_kernel,
)
from testbed.nodes import Json, NodeProcess, ending, up_all, wait_linked, wait_peer

RELAY = "Relay"

MESH_PORT = 7117

GATEWAY, LOCAL_ADDRESS = "192.168.1.1", "192.168.1.2"
"""All clinics use the same local addresses."""


class Router(Enum):
    """How a router treats an unexpected SYN, and which public ports it chooses."""

    DROPS = auto()
    REJECTS = auto()
    ANSWERS_BY_ICMP = auto()
    """It says that the packet is prohibited, as a FRITZ!Box does by its manual."""
    RANDOM_PORTS = auto()
    """It drops, and gives each connection another port, so no hole can be punched."""
    FORWARDS = auto()
    """It drops, but forwards the mesh port."""


REFUSALS = {
    Router.REJECTS: "reject with tcp reset",
    Router.ANSWERS_BY_ICMP: "reject with icmp type admin-prohibited",
}


@dataclass(frozen=True, slots=True)
class RoutedMesh:
    """The running nodes, and the internet between their routers."""

    relay: Clinic
    clinics: Mapping[str, Clinic]
    internet: Internet

    def fetch(self, clinic: str, study: Study) -> Json:
        """Fetch a study at this clinic, and return the last event."""
        with entered(clinic):
            return self.clinics[clinic].ask("/v1/fetch", {"study_uid": study.uid})

    def bytes_to_relay(self) -> int:
        """The bytes of all IP packets that the relay has received."""
        received, _ = device_bytes(self.relay.name)
        return received


def router_of(clinic: str) -> str:
    """The name of the namespace of a clinic's router."""
    return f"{clinic}-router"


def set_router(clinic: str, kind: Router) -> None:
    """Replace the rules of a clinic's router. They apply to new connections."""
    ports = "fully-random" if kind is Router.RANDOM_PORTS else ""
    refusal = REFUSALS.get(kind, "drop")
    forwarding = f"dnat to {LOCAL_ADDRESS}" if kind is Router.FORWARDS else "accept"
    rules = f"""
    flush ruleset
    table ip router {{
        chain prerouting {{
            type nat hook prerouting priority -100
            iifname "{DEVICE}" tcp dport {MESH_PORT} {forwarding}
        }}
        chain postrouting {{
            type nat hook postrouting priority 100
            oifname "{DEVICE}" masquerade {ports}
        }}
        chain input {{
            type filter hook input priority 0
            iifname "{DEVICE}" meta l4proto tcp {refusal}
        }}
    }}
    """
    add_rules(router_of(clinic), rules)


@contextmanager
def routed_mesh(
    folder: Path, routers: Mapping[str, Router], quality: Quality
) -> Iterator[RoutedMesh]:
    """A clinic behind each router, linked with the first one. They make no copies.

    Raises:
        NotHere: this host cannot do that.
    """
    hosts = RELAY, *map(router_of, routers)
    relay = Clinic(RELAY, folder / RELAY)
    clinics = {name: Clinic(name, folder / name) for name in routers}
    with (
        namespaces(list(routers), ("nft",)),
        internet(hosts, quality) as running,
        ending([relay, *clinics.values()]),
    ):
        public_hosts = {RELAY: address_of(hosts.index(RELAY))}
        for name, kind in routers.items():
            _connect_to_router(name)
            set_router(name, kind)
            if kind is Router.FORWARDS:
                public_hosts[name] = address_of(hosts.index(router_of(name)))
        mesh = RoutedMesh(relay, clinics, running)
        _found_and_join(mesh, public_hosts)
        for clinic in clinics.values():
            for hidden in clinics.keys() - public_hosts.keys() - {clinic.name}:
                _wait_for_relays(clinic, hidden)
        yield mesh


def _wait_for_relays(clinic: Clinic, other: str) -> None:
    """Wait until a clinic knows the relays of another, which takes seconds after a first start."""
    with entered(clinic.name):
        wait_peer(clinic, lambda peer: peer["name"] == other and peer["relays"])


def _connect_to_router(clinic: str) -> None:
    router = router_of(clinic)
    connect(clinic, DEVICE, router, "inside")
    add_address(clinic, DEVICE, LOCAL_ADDRESS)
    add_address(router, "inside", GATEWAY)
    ip("-n", namespace_of(clinic), "route", "add", "default", "via", GATEWAY)
    set_kernel(router, "net.ipv4.ip_forward=1")


def _found_and_join(mesh: RoutedMesh, public_hosts: Mapping[str, str]) -> None:
    def options(name: str) -> list[str]:
        words = ["--name", name, "--mesh-listen", f"0.0.0.0:{MESH_PORT}", "--copies", "0"]
        if name in public_hosts:
            words += ["--advertise", f"{public_hosts[name]}:{MESH_PORT}"]
        return words

    founder, *others = mesh.clinics.values()
    founder.run("init", *options(founder.name))
    founder.up()
    with entered(founder.name):
        # The relay cannot dial the founder, so it joins on the founder's host, as by a tunnel.
        invite = founder.client().post("/v1/invite", {"role": "relay", "local": True})
        NodeProcess(RELAY, mesh.relay.home).run("join", invite["text"], *options(RELAY))
        mesh.relay.up()
        wait_linked(founder, mesh.relay)
        for clinic in others:
            invite = founder.client().post("/v1/invite", {})
            clinic.run("join", invite["text"], *options(clinic.name))
        up_all(others)
        for clinic in others:
            wait_linked(founder, clinic)
