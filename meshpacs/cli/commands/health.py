"""`meshpacs health`: shows what an administrator has to act on, as text and as an exit code."""

import click

from meshpacs.admin_client.transport import FIND_S, Client
from meshpacs.cli.clinic_health import clinics_lines
from meshpacs.cli.commands.status import EXIT_CODES, problem_lines
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.output import notice_lines
from meshpacs.node.core.home import Home

COMMANDS = {
    "Monitoring and backup": {
        "health": "Show problems that put studies at risk, with remedies.",
        "notify": "Send a test alert.",
    }
}


@node_command()
@click.option(
    "--acknowledge",
    is_flag=True,
    help="Confirm that you have dealt with a problem, so that it ends. Each run ends one, in "
    "this order: the wait for all clinics after a restore, the report that the node "
    "was set back, the alert about an accepted handover, and the errors that "
    "workstations get while a clinic is absent.",
)
@click.option(
    "--all",
    "everyone",
    is_flag=True,
    help="Show the health of all clinics. Also exits with 1 if one is unknown.",
)
@click.option("--watch", is_flag=True, help="With --all: keep showing it, until Ctrl-C.")
def health(*, acknowledge: bool, everyone: bool, watch: bool, home: Home) -> Output:
    """Show problems that put studies at risk, with remedies.

    It checks for studies that exist only once, absent clinics, and problems with disks, clocks,
    certificates, backups and more. A clinic that is closed as usual is not reported. Exits with 0
    if all is fine, 1 if something needs attention, 2 if the node is broken or not running.
    """
    if watch and not everyone:
        raise click.UsageError("Give --watch together with --all.")
    if acknowledge and everyone:
        raise click.UsageError("Give --acknowledge without --all: it applies only to this node.")
    if watch:
        from meshpacs.cli.mesh_watch import watch_health

        watch_health(Client(home))
        click.get_current_context().exit()  # it has printed many documents, not one answer
    if everyone:
        view = Client(home).get("/v1/health/all")
        yield Answer(view, incomplete=not view["complete"], code=EXIT_CODES[view["level"]])
        yield from clinics_lines(view)
        return
    result = Client(home).post("/v1/health/acknowledge", {}) if acknowledge else {}
    view = Client(home).get("/v1/health")
    yield Answer(view, code=EXIT_CODES[view["level"]])
    if result.get("wait_ended"):
        yield (
            "Acknowledged. The node shares all studies again. It cannot follow a restriction, "
            "erasure or legal hold that only an absent clinic knows, until that clinic returns."
        )
    elif result.get("handover"):
        yield "Acknowledged. The handover is now only a notice at this clinic."
    elif result.get("gaps"):
        yield (
            f"Acknowledged. Workstations no longer get an error for {', '.join(result['gaps'])}, "
            "so they may miss priors without notice. This ends when that clinic answers again."
        )
    elif result.get("acknowledged"):
        yield "Acknowledged. The period that may be lost is no longer reported."
    elif acknowledge:
        yield "There was nothing to acknowledge."
    yield from problem_lines(view)
    yield from notice_lines(view["notes"])


@node_command()
def notify(home: Home) -> Output:
    """Send a test alert to all recipients of alerts.

    They are set under [notify] in config.toml.
    """
    sent = Client(home).post("/v1/notify", {}, answer_s=FIND_S)
    yield Answer(sent)
    yield "A test was sent to all addresses under [notify] in config.toml."
