"""`meshpacs audit`: reads the audit log."""

from urllib.parse import urlencode

import click

from meshpacs.admin_client.transport import Client
from meshpacs.admin_client.wording import clock, plural
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.tables import Table
from meshpacs.node.core.home import Home

COMMANDS = {"Privacy and retention": {"audit": "Read the audit log: who has opened which studies."}}


@click.group()
def audit() -> None:
    """Read the audit log: who has opened, sent, deleted or changed what."""


@node_command(audit)
@click.option("--patient", metavar="ID", default="", help="Only the studies of this patient.")
@click.option("--study", metavar="UID", default="", help="Only this study.")
@click.option(
    "--everywhere", is_flag=True, help="Also ask the other clinics about this patient or study."
)
@click.option(
    "--holders/--here",
    default=None,
    help="Whether to ask the other clinics who has opened this clinic's studies there. "
    "Default: --holders if this clinic limits its readers, otherwise --here.",
)
def who(patient: str, study: str, *, everywhere: bool, holders: bool | None, home: Home) -> Output:
    """List who has opened, deleted or changed studies.

        meshpacs audit who --patient 4711

    Shows the last 10,000 entries at most; the files in the folder `access` of the home have all.

    If two clinics have given this Patient ID to two patients, add the issuer: 4711^^^CLINIC-NORTH.

    With --everywhere, a clinic answers about studies that this one does not own only if
    access.share in its config.toml allows that. It records the request.
    """
    query = urlencode({"patient": patient, "study": study})
    if everywhere:
        query += "&everywhere="
    if holders is not None:
        query += f"&holders={'yes' if holders else 'no'}"
    # The node may have to read years of the audit log.
    document = Client(home).get(f"/v1/access?{query}", may_take_long=True)
    yield Answer(document)
    at = ("Clinic",) if everywhere or document["clinics"] else ()
    listing = Table("Time", *at, "User", "From", "Event", "Patient", "Study", "Detail")
    for access in document["accesses"]:
        place = ", ".join(filter(None, (access["clinic"], access["address"])))
        listing.add_row(
            clock(access["at_us"]),
            *([access["record_of"]] if at else ()),
            access["user"],
            place,
            access["event"] + (" (refused)" if access["failed"] else ""),
            "^^^".join(filter(None, (access["patient_id"], access["issuer"]))),
            access["study_uid"],
            access["detail"],
        )
    yield listing or "The audit log has no such entry."
    for clinic in document["clinics"]:
        if clinic["state"] != "answered":
            yield f"{clinic['name']} {NO_ACCESSES[clinic['state']]}"
        elif clinic["truncated"]:
            yield f"{clinic['name']} has older entries, which are not shown."


NO_ACCESSES = {
    "not shared": (
        "does not allow this for other clinics' studies: access.share in its config.toml does not "
        "name this clinic."
    ),
    "unsupported": "cannot answer this, because it runs an older version.",
    "no answer": "did not answer.",
    "not asked": (
        "was not asked: it is not told the Patient IDs of this clinic, and no study of this "
        "patient is known. If you know a study's UID, use --study."
    ),
}
"""Explanations of why a clinic has returned no audit entries."""


@node_command(audit)
def check(home: Home) -> Output:
    """Check that no entry was removed or changed. Exits with 1 if one was.

    Once a day all clinics get a digest of the audit log. Those are compared, too, so that a
    rewritten log is detected.
    """
    checked = Client(home).get("/v1/access/check", may_take_long=True)
    yield Answer(checked, incomplete=checked["broken_us"] or checked["lost_us"])
    for at_us in checked["broken_us"]:
        yield f"Something was removed or changed before the entry of {clock(at_us)}."
    for at_us in checked["lost_us"]:
        yield (
            f"Entries before {clock(at_us)} do not match the digest that the other clinics have. "
            "They were removed, changed, or lost with a disk."
        )
    entries = plural(checked["entries"], "entry", "entries")
    digests = plural(checked["found"], "daily digest", "daily digests")
    yield f"{entries}, {digests} found, digest {checked['digest']}"
