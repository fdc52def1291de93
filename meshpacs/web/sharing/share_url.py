"""Chooses the address with which a link begins: a meeting place, or else this node's own page."""

from urllib.parse import urlsplit

from meshpacs.common.addresses import is_loopback, is_wildcard, parse_address, write_address
from meshpacs.common.errors import LocalFault
from meshpacs.common.phrases import phrase
from meshpacs.common.structs import Frozen
from meshpacs.dicom.tls_key_store import read_credentials
from meshpacs.dicom.x509_certificates import hosts_of
from meshpacs.features.whole_node import WholeNode
from meshpacs.node.core.clinic_names import find_clinic, present_names


class NoLinkAddress(LocalFault):
    """No browser on another host could open a link."""


class LinkAddress(Frozen):
    url: str
    local: bool = False
    """Whether it is this node's page, which only browsers in the clinic's network may reach."""


def link_address(node: WholeNode, wanted: str = "", seen_at: str = "") -> LinkAddress:
    """The address of the `wanted` or configured meeting place, or else that of this node's page.

    `seen_at` is the address at which the sharing user has opened the page.

    Raises:
        LocalFault: there is none, or the wanted member is no meeting place.
    """
    config = node.context.config.config
    names = node.names()
    if wanted := wanted.strip():
        members = {find_clinic(wanted, present_names(node.context.roster))}
    else:
        members = node.context.listed("sharing.through")
        wanted = node.context.listed_clinics.shown(
            "sharing.through", config.sharing_through
        ).strip()
    own = config.sharing_meeting_place.rstrip("/")
    if own and (not wanted or node.node in members):
        return LinkAddress(own)
    if not wanted and (page := _page_address(node, seen_at)):
        return LinkAddress(page, local=True)
    others = {
        member_id: member.meeting_place
        for member_id, member in node.context.roster.members().items()
        if member.meeting_place and member_id != node.node
    }
    if not others:
        raise NoLinkAddress(
            phrase(
                "No clinic of this mesh is a meeting place, at which browsers could open the "
                "link.{which}",
                which="" if wanted else phrase(" This node's page is open to its own host only."),
            ),
            "For links within the clinic's network, open the page to it (`web.listen`), and leave "
            "`sharing.through` empty. For others, a node that browsers can reach sets "
            "`sharing.meeting_place`.",
        )
    chosen = next((others[member] for member in members if member in others), None)
    if chosen is None:
        known = ", ".join(f"{names[member]} ({address})" for member, address in others.items())
        raise NoLinkAddress(
            phrase("{wanted} is not a meeting place.", wanted=wanted)
            if wanted
            else "Choose a meeting place.",
            "Whoever runs it could read what is shared, so choose one that you trust with "
            "--through or with `sharing.through` in config.toml: {known}.",
        ).format(known=known)
    return LinkAddress(chosen)


def _page_address(node: WholeNode, seen_at: str) -> str:
    """The page's HTTPS address for other hosts, which browsers need to open links; or ""."""
    public = node.context.config.config.web_public_url
    for url in (public, seen_at):
        parts = urlsplit(url)
        if parts.scheme == "https" and parts.hostname and not is_loopback(parts.hostname):
            return url.rstrip("/")
    listening = str((node.context.home.running() or {}).get("web", ""))
    if not listening:
        return ""
    host, port = parse_address(listening)
    if is_loopback(host) or (credentials := read_credentials(node.context.home)) is None:
        return ""
    certified = [host for host in hosts_of(credentials.own) if not is_loopback(host)]
    if is_wildcard(host) or host not in certified:
        host = next(iter(certified), host)
    return "" if is_wildcard(host) else f"https://{write_address(host, port)}"
