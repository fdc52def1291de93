"""The names of clinics, and `find_clinic`, which reads a name or id that a user has typed.

A member chooses its own name, and can change it. So a name never counts instead of an id.
"""

import re
from collections import Counter
from collections.abc import Iterable, Mapping
from difflib import get_close_matches

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import NodeId, short
from meshpacs.common.members import folded_name
from meshpacs.common.phrases import joined, phrase
from meshpacs.mesh.membership.roster import Roster
from meshpacs.node.core.config import WHOLE_ID

_ID = re.compile(r"([0-9a-f]{8,64})|.*\(([0-9a-f]{8})\)")
"""An id as `peers` prints it or longer, or as it is shown after a name."""

_START_OF_ID = re.compile("[0-9a-f]{4,7}")
"""These can also be names, such as Cafe. Fewer digits are probably a typing error."""

MEMBER = phrase("member")


def chosen_names(roster: Roster) -> dict[NodeId, str]:
    """The names that nodes have chosen for themselves, including past and suspended members."""
    names = {node: member.name for node, member in roster.members().items()}
    for node in roster.state.reasons:
        record = roster.record(node)
        if record is not None and node not in names:
            names[node] = record.record.name
    return names


def duplicate_names(roster: Roster) -> dict[NodeId, str]:
    """Members whose name another member has too, ignoring case, width and spaces."""
    members = roster.members().values()
    uses = Counter(folded_name(member.name) for member in members)
    return {member.node: member.name for member in members if uses[folded_name(member.name)] > 1}


def shown_names(roster: Roster) -> dict[NodeId, str]:
    """The name to show for each of the `chosen_names`.

    Members with the same name are shown with their ids. If a past and a current member share a
    name, only the past member gets its id: both may be the same clinic.
    """
    members = roster.members()
    duplicates = duplicate_names(roster)
    taken = {folded_name(member.name) for member in members.values()}
    return {
        node: f"{name} ({short(node)})"
        if node in duplicates or (node not in members and folded_name(name) in taken)
        else name
        for node, name in chosen_names(roster).items()
    }


def names_of(roster: Roster, nodes: Iterable[NodeId]) -> dict[NodeId, str]:
    """The chosen names of these nodes, for `find_clinic`."""
    names = chosen_names(roster)
    return {node: names.get(node, short(node)) for node in nodes}


def present_names(roster: Roster) -> dict[NodeId, str]:
    """The chosen names of this node and of those that `peers` lists, which may be suspended."""
    return names_of(roster, (*roster.state.members, *roster.state.suspended))


def id_in(text: str) -> str:
    """The digits of a text that has the form of an id; otherwise empty."""
    found = _ID.fullmatch(folded_name(text))
    return (found[1] or found[2]) if found else ""


def with_id(digits: str, nodes: Iterable[NodeId]) -> set[NodeId]:
    """The nodes whose id begins with these digits; none without digits."""
    return {node for node in nodes if digits and node.hex().startswith(digits)}


def with_name(text: str, names: Mapping[NodeId, str]) -> set[NodeId]:
    wanted = folded_name(text)
    return {node for node, name in names.items() if folded_name(name) == wanted}


def matching_clinics(who: str, names: Mapping[NodeId, str]) -> set[NodeId]:
    """The clinics that a user may mean. A name that looks like an id can only add a doubt."""
    text = folded_name(who)
    digits = id_in(text)
    by_id = with_id(text if _START_OF_ID.fullmatch(text) else digits, names)
    if WHOLE_ID.fullmatch(text) or (digits and not by_id):
        return by_id
    return by_id | with_name(text, names)


def find_clinic(who: str, names: Mapping[NodeId, str], kind: str = MEMBER, fix: str = "") -> NodeId:
    """The one clinic of `names` that has this name, or whose id begins like this.

    Raises:
        LocalFault: there are several, or there is no such `kind` of clinic, which `fix` remedies.
    """
    found = matching_clinics(who, names)
    if len(found) == 1:
        return found.pop()
    needs_whole_ids = bool(found and id_in(who))
    listed = ", ".join(
        f"{names[node]} ({node.hex() if needs_whole_ids else short(node)})"
        for node in sorted(found or names, key=lambda node: (folded_name(names[node]), node))
    )
    if found:
        raise LocalFault(
            "{who!r} matches more than one {kind}.", "Use the beginning of an id: {known}."
        ).format(who=who, kind=kind, known=listed)
    spellings = {folded_name(name): name for name in names.values() if not id_in(name)}
    near = get_close_matches(folded_name(who), spellings, n=1)
    remedy = joined(
        phrase("Did you mean {name}?", name=spellings[near[0]]) if near else "",
        fix,
        phrase("Choose by name or id from: {names}.", names=listed) if listed else "",
    )
    raise LocalFault(phrase("{who!r} does not match any {kind}.", who=who, kind=kind), remedy)
