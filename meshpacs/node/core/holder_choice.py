"""Says whether a clinic must choose its holders, and turns a choice into `copies.members`."""

from collections.abc import Collection, Iterable, Mapping

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import NodeId
from meshpacs.common.members import Role, folded_name
from meshpacs.common.phrases import counted, phrase
from meshpacs.mesh.membership.roster import Roster
from meshpacs.node.core.clinic_names import find_clinic
from meshpacs.node.core.config import ALL_MEMBERS, UNCONFIRMED, Config
from meshpacs.typed.lists import read_list


def needs_choice(config: Config) -> bool:
    """Whether this is a separate practice that wants copies, and has not chosen their holders."""
    is_chosen = bool(config.holders) and UNCONFIRMED not in config.copies_members
    return config.is_separate_practice and config.copies_least > 1 and not is_chosen


def refuse_all_holders(config: Config) -> None:
    """Raise `LocalFault` for a separate practice's attempt to allow all members as holders."""
    if config.is_separate_practice and ALL_MEMBERS in config.copies_members:
        raise LocalFault(
            "The copies of a separate practice cannot go to all members.",
            "Name the clinics that may keep them.",
        )


def possible_holders(roster: Roster, own: NodeId) -> dict[NodeId, str]:
    """The names of the other members that have an archive, sorted."""
    members = sorted(roster.members().values(), key=lambda member: folded_name(member.name))
    return {
        member.node: member.name
        for member in members
        if member.role is Role.MEMBER and member.node != own
    }


def read_holders(
    typed: Iterable[str], clinics: Mapping[NodeId, str], least: int
) -> tuple[str, ...]:
    """The value of `copies.members` for typed lists of names or ids, or for `*`.

    Raises:
        LocalFault: an entry does not name exactly one of the `clinics`, or they are too few.
    """
    entries = [entry for text in typed for entry in read_list(text, names=clinics.values())]
    if entries == [ALL_MEMBERS]:
        return (ALL_MEMBERS,)
    kind = phrase("other clinic with an archive")
    return holder_ids({find_clinic(entry, clinics, kind) for entry in entries}, least)


def holder_ids(holders: Collection[NodeId], least: int) -> tuple[str, ...]:
    """The value of `copies.members`. It has ids, because another member can take a name.

    Raises:
        LocalFault: the holders are too few to have each study at `least` clinics.
    """
    if len(holders) < (needed := max(1, least - 1)):
        raise LocalFault(
            "With this choice, the studies of this clinic would have too few copies.",
            "Choose at least {clinics}.",
        ).format(clinics=counted(needed, "other clinic", "other clinics"))
    return tuple(sorted(node.hex() for node in holders))
