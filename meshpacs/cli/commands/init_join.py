"""`meshpacs init` and `meshpacs join`: create a node."""

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from meshpacs.admin_client.wording import plural
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.options import (
    Command,
    add_options,
    address_options,
    config_fields,
    if_missing_option,
)
from meshpacs.cli.output import Json, Lines, can_ask, print_lines, warning
from meshpacs.common.addresses import is_loopback, parse_address
from meshpacs.common.limits import GIB
from meshpacs.common.members import Role
from meshpacs.common.quantities import size
from meshpacs.node.core.home import Home

if TYPE_CHECKING:
    from meshpacs.common.ids import NodeId
    from meshpacs.node.core.founding import FoundedMesh
    from meshpacs.node.core.joining import JoinedMesh

COMMANDS = {
    "Node": {
        "init": "Create a node and a new mesh.",
        "join": "Create a node and join a mesh with an invite.",
        "rekey": "Give this node new keys.",
    }
}


name_option = click.option(
    "--name", help="The clinic's name, which others see. Required unless config.toml has it."
)

issuer_option = click.option(
    "--issuer",
    help="This clinic's Issuer of Patient ID. Give it if your RIS has one, if you share "
    "Patient IDs with another clinic, or if you join again. Default: made from the "
    "clinic's name and the node's id.",
)

separate_option = click.option(
    "--separate-practices/--one-organisation",
    "separate",
    default=None,
    help="Separate practices read only the patients whom they look up; sites of one "
    "organisation read all studies. Default: what config.toml or an invite from a "
    "separate practice says. Otherwise the command asks you, or in a script chooses one "
    "organisation.",
)


def copies_options(command: Command) -> Command:
    """Add the options for copies of studies at several clinics."""
    return add_options(
        command,
        click.option(
            "--copies",
            type=click.IntRange(min=0),
            metavar="N",
            help="How many clinics should hold each study of this one, itself included. With 1, "
            "other clinics get no copies. With 0, this node also keeps none for them. "
            "Default: 2.",
        ),
        click.option(
            "--space",
            type=click.IntRange(min=0),
            metavar="GIB",
            help="Space on this disk for copies of other clinics' studies. Default: half of what "
            "is free.",
        ),
    )


@node_command()
@name_option
@click.option("--mesh-name", help="The name of the new mesh. Default: the clinic's name.")
@issuer_option
@separate_option
@copies_options
@click.option(
    "--recovery-key-to",
    "key_file",
    type=click.Path(path_type=Path, dir_okay=False, readable=False),
    metavar="FILE",
    help="Write the recovery key to this new, private file, and do not print it.",
)
@if_missing_option
@address_options
def init(
    *,
    key_file: Path | None,
    if_missing: bool,
    name: str | None,
    mesh_name: str | None,
    copies: int | None,
    space: int | None,
    separate: bool | None,
    home: Home,
    **options: Any,
) -> Output:
    """Create a node and a new mesh. Only the first clinic does this; the others use `join`.

        meshpacs init --name North --mesh-listen 0.0.0.0:7117

    Prints the recovery key once: write it on paper. The settings are saved in config.toml.
    """
    from meshpacs.node.core.config_file import written_fields
    from meshpacs.node.core.founding import found
    from meshpacs.node.core.new_settings import new_config

    if if_missing and home.has_node:
        yield from _existing_node(home)
        return
    prepared = written_fields(home.config)
    config = new_config(home, name, copies, space, **config_fields(options))
    if separate is None:
        separate = _ask_if_separate(home, prepared)
    node = found(home, config, (mesh_name or "").strip() or config.name, separate, key_file)
    if node.unwritten:
        print_lines(warning(node.unwritten, "yellow"))
    _warn_of_replaced_values(home, prepared)
    _warn_of_addresses(home)
    key = {"recovery_key_file": str(key_file)} if key_file else {"recovery_key": node.recovery_key}
    yield Answer(_node_json(home, created=True) | key)
    yield f"{node.name} has founded the mesh {node.mesh_name}."
    yield f"  mesh  {node.mesh.hex()[:8]}"
    yield from _node_lines(home, node)
    if key_file:
        yield f"The recovery key is in {key_file}. Write it on paper, then delete the file."
    else:
        yield "The recovery key. Write it on paper; it is not shown again:"
        yield f"  {node.recovery_key}"
    yield from _browsing_lines(home)
    yield from _copies_lines(home)
    yield from _holder_lines(home)
    yield from _page_lines(home)
    yield f"Next: `{home.start_command}` starts the node. Then, in another window,"
    yield "`meshpacs invite` makes an invite for one other clinic."


@node_command()
@click.argument("invite")
@name_option
@issuer_option
@separate_option
@copies_options
@click.option(
    "--holders",
    multiple=True,
    metavar="CLINICS",
    help="The clinics that may keep copies of this one's studies, by name or id. Their "
    "administrators can read the copies. Default: all members in one organisation. At a "
    "separate practice the command asks you, or in a script chooses none.",
)
@if_missing_option
@address_options
def join(
    invite: str,
    *,
    holders: tuple[str, ...],
    if_missing: bool,
    name: str | None,
    copies: int | None,
    space: int | None,
    separate: bool | None,
    home: Home,
    **options: Any,
) -> Output:
    """Create a node and join a mesh with an INVITE from its founder.

        meshpacs join 'meshpacs:5VAz…' --name South --mesh-listen 0.0.0.0:7117

    At least one clinic of the mesh must be running. The settings are saved in config.toml. A
    separate practice's studies are copied only to the --holders that it chooses.

    If this node is already a member of that mesh, the command only updates its list of members, for
    example with a new relay. The node may be running or stopped. That changes no setting, and does
    not use up the invite.
    """
    import trio

    from meshpacs.node.core.config_file import written_fields
    from meshpacs.node.core.joining import (
        is_for_own_mesh,
        read_unexpired_invite,
        refuse_other_mesh,
        uses_own_port,
    )
    from meshpacs.node.core.joining import join as join_mesh
    from meshpacs.node.core.new_settings import new_config, refuse_changes

    if if_missing and home.has_node:
        refuse_other_mesh(home, invite)
        yield from _existing_node(home)
        return
    if is_for_own_mesh(home, invite):
        fields = {
            "name": name,
            "copies_least": copies,
            "copies_space_gib": space,
            "copies_members": holders or None,
        }
        refuse_changes(home, separate, fields | config_fields(options))
        yield from _update_roster(home, invite)
        return
    prepared = written_fields(home.config)
    config = new_config(home, name, copies, space, **config_fields(options))
    invited = read_unexpired_invite(invite)
    if separate is None and invited.role is Role.MEMBER and not invited.separate_practices:
        separate = _ask_if_separate(home, prepared)
    node = trio.run(join_mesh, home, invite, config, separate, holders)
    if node.unwritten:
        print_lines(warning(node.unwritten, "yellow"))
    _warn_of_replaced_values(home, prepared)
    is_tunnelled = node.role is Role.RELAY and uses_own_port(home, invite)
    _warn_of_addresses(home, is_tunnelled=is_tunnelled)
    if node.role is Role.MEMBER and can_ask():
        _ask_for_holders(home)
    through = {"node": node.through.hex(), "name": node.through_name}
    yield Answer(_node_json(home, created=True) | {"members": node.members, "through": through})
    yield (
        f"{node.name} has joined the mesh {node.mesh_name}, which has {node.members} members. "
        f"{node.through_name} admitted it."
    )
    yield from _node_lines(home, node)
    if node.role is Role.MEMBER:
        yield from _browsing_lines(home)
        yield from _copies_lines(home)
        yield from _holder_lines(home)
        yield from _page_lines(home)
    elif node.role is Role.RESEARCHER:
        yield "As a researcher it finds no patients. It counts cohorts, and asks clinics for"
        yield "pseudonymised studies: `meshpacs count`, `meshpacs collection new`."
        yield from _page_lines(home)
    elif node.role in (Role.RELAY, Role.CUSTODIAN):
        yield f"As a {node.role} it only relays connections between clinics, and stores no studies."
        yield "A hub, which stores copies, needs an invite with the role member."
    if is_tunnelled:
        yield "Close the SSH tunnel now, because the node needs its port."
    yield f"Next: `{home.start_command}` starts the node."


def _ask_if_separate(home: Home, prepared: Mapping[str, object]) -> bool | None:
    """Ask whether a new clinic is a separate practice, with no default. None: it was not asked."""
    if home.has_node or "readers_browse" in prepared or not can_ask():
        return None
    print_lines(
        "The sites of one organisation read all of each other's studies and searches.",
        "Separate practices read only the patients whom they look up by name and birth date.",
        err=True,
    )
    answers = click.Choice(["one", "separate"], case_sensitive=False)
    answer: str = click.prompt("One organisation, or separate practices?", type=answers, err=True)
    return answer == "separate"


def _ask_for_holders(home: Home) -> None:
    """Let a new separate practice choose its holders. Without an answer it has none."""
    from meshpacs.common.errors import MeshError
    from meshpacs.node.core.config_change import change_settings
    from meshpacs.node.core.config_file import load_config
    from meshpacs.node.core.holder_choice import needs_choice, read_holders, refuse_all_holders

    config = load_config(home.config)
    if not needs_choice(config):
        return
    clinics = _other_clinics(home)
    print_lines(
        "Which clinics may keep copies of your studies? Their administrators can read them.",
        f"The other clinics are: {', '.join(clinics.values())}.",
        err=True,
    )
    question = "Their names, or Enter to choose later"
    with suppress(click.Abort):  # the node has joined, so the command must say so
        while typed := click.prompt(question, "", show_default=False, err=True).strip():
            try:
                holders = read_holders([typed], clinics, config.copies_least)
                change_settings(
                    home.config, {"copies.members": holders}, refuse_all_holders, clinics=clinics
                )
            except MeshError as error:
                print_lines(warning(f"{error.what} {error.mend}", "yellow"))
            else:
                return


def _other_clinics(home: Home) -> dict["NodeId", str]:
    from meshpacs.node.core.holder_choice import possible_holders
    from meshpacs.node.core.stored_identity import read_stored_identity

    stored = read_stored_identity(home)
    return possible_holders(stored.roster, stored.identity.node)


def _update_roster(home: Home, invite: str) -> Output:
    import trio

    from meshpacs.admin_client.transport import Client, NodeNotRunning
    from meshpacs.node.core.view_json import to_json
    from meshpacs.node.membership.roster_update import update_stopped_node

    try:
        update = Client(home).post("/v1/roster/update", {"invite": invite}, answer_s=None)
        next_step = "`meshpacs peers` shows which members it reaches."
    except NodeNotRunning:
        update = to_json(trio.run(update_stopped_node, home, invite))
        next_step = f"`{home.start_command}` starts the node."
    node = _node_json(home, created=False)
    yield Answer(node | update)
    yield f"{node['name']} is already a member of the mesh {node['mesh_name']}."
    names = ", ".join(member["name"] for member in update["new_members"]) or "none"
    yield f"It has updated its roster from {update['through']['name']}. New members: {names}."
    yield "Its settings and studies are unchanged, and this has not used up the invite."
    yield f"Next: {next_step}"


def _existing_node(home: Home) -> Output:
    node = _node_json(home, created=False)
    yield Answer(node)
    yield (
        f"{home.folder} already has the node {node['name']} of the mesh {node['mesh_name']}. "
        "Nothing has changed."
    )


def _warn_of_replaced_values(home: Home, prepared: Mapping[str, object]) -> None:
    """Name the `prepared` values of config.toml that an option or the invite has replaced."""
    from meshpacs.node.core.config import SETTINGS
    from meshpacs.node.core.config_file import written_fields

    written = written_fields(home.config)
    if keys := [SETTINGS[field].key for field in prepared if written[field] != prepared[field]]:
        told = f"The command's arguments have changed {', '.join(keys)} in {home.config}."
        print_lines(warning(told, "yellow"))


def _warn_of_addresses(home: Home, *, is_tunnelled: bool = False) -> None:
    """Warn of ports in use. That is not an error: the old PACS, say, may be stopped later."""
    from meshpacs.common.structs import replace
    from meshpacs.node.core.config_file import load_config
    from meshpacs.web.listeners import unusable_addresses

    config = load_config(home.config)
    if is_tunnelled:  # the tunnel has the mesh port only until it is closed
        config = replace(config, mesh_listen=())
    if faults := [fault.what for fault in unusable_addresses(config)]:
        print_lines(warning(f"The node cannot start yet. {' '.join(faults)}", "yellow"))
        print_lines(warning(f"  Free each address, or choose another in {home.config}."))


def _node_json(home: Home, *, created: bool) -> Json:
    """Describe a node as its files do. It may be running."""
    from meshpacs.node.core.config_file import load_config
    from meshpacs.node.core.new_settings import is_separate_practice
    from meshpacs.node.core.stored_identity import read_identity

    config = load_config(home.config)
    facts = home.facts()
    return {
        "created": created,
        "home": str(home.folder),
        "node": read_identity(home).node.hex(),
        "name": config.name,
        "mesh": facts["mesh"],
        "mesh_name": facts.get("mesh_name", ""),
        "issuer": config.issuer,
        "separate_practices": is_separate_practice(home),
        "holders": config.holders,
    }


def _node_lines(home: Home, node: "FoundedMesh | JoinedMesh") -> Lines:
    yield f"  node  {node.node.hex()[:8]} in {home.folder}"
    if node.issuer:
        yield f"  Issuer of Patient ID  {node.issuer}"


def _browsing_lines(home: Home) -> Lines:
    from meshpacs.node.core.new_settings import is_separate_practice, needs_health_choice

    if (separate := is_separate_practice(home)) is not None:
        yield (
            "Separate practices: other clinics read only the patients whom they look up."
            if separate
            else "One organisation: every member may read all studies and searches of this clinic."
        )
        yield f"To change this, edit [readers] in {home.config}."
    if needs_health_choice(home):
        yield "No other clinic sees this node's health. If a founder's technician looks after it:"
        yield "`meshpacs config set health.share=founders`."


def _page_lines(home: Home) -> Lines:
    from meshpacs.node.core.config_file import load_config

    config = load_config(home.config)
    if config.web_listen:
        host, port = parse_address(config.web_listen, any_port=True)
        is_plain = is_loopback(host) and port
        where = f"http://{config.web_listen}" if is_plain else "shown by `meshpacs status`"
        yield f"The web page's address is {where}. Its first user:"
        yield "`meshpacs user add NAME --role administrator`."


def _copies_lines(home: Home) -> Lines:
    """Say which studies are copied to other clinics, and how much is stored here for others."""
    from meshpacs.node.core.config_file import load_config

    config = load_config(home.config)
    others = config.copies_least - 1
    most = config.copies_most - 1
    if "*" not in config.holders:
        most = min(most, len(config.holders))
        others = min(others, most)
    if others > 0:
        told = (
            "Each study that arrives here, with the images and the patient's name, is copied to "
            f"{plural(others, 'other clinic')} of the mesh"
        )
        told += f", or up to {most} if many use it. " if most > others else ". "
    else:
        told = "Studies leave this clinic only when another clinic fetches them. "
    if others >= 0 and config.copies_space_gib:
        space = size(round(config.copies_space_gib * GIB))
        told += f"This node keeps copies for other clinics, in up to {space} of this disk. "
    else:
        told += "This node keeps no copies for other clinics. "
    if others >= 0:
        cache = size(round(config.copies_cache_gib * GIB))
        told += f"Studies that its users fetch are cached in up to {cache}. "
    yield click.wrap_text(f"{told}To change this, edit [copies] in {home.config}.", 78)


def _holder_lines(home: Home) -> Lines:
    """Name the chosen holders, or tell a separate practice how to choose them."""
    from meshpacs.node.core.config_file import load_config
    from meshpacs.node.core.holder_choice import needs_choice

    config = load_config(home.config)
    names = {node.hex(): name for node, name in _other_clinics(home).items()}
    if needs_choice(config):
        yield "No copies are made until you choose holders, whose administrators can read them."
        yield f"Choose from {', '.join(names.values())}:" if names else "Once they have joined:"
        yield "`meshpacs config set copies.members=NAME,NAME`."
    elif config.copies_least > 1 and "*" not in config.holders:
        chosen = ", ".join(sorted(names.get(member, member) for member in config.holders))
        yield f"Copies go only to: {chosen}." if chosen else "copies.members allows no clinic."


@node_command()
def rekey(home: Home) -> Output:
    """Give this node new keys, after a backup or an old disk was lost. Stop the node first.

    It stays the same member. The others refuse the old keys once they have heard of the new ones.
    """
    from meshpacs.node.core.stored_identity import replace_keys

    replace_keys(home)
    yield Answer({"home": str(home.folder)})
    yield "New keys. They are in use from the next `meshpacs up` on."
