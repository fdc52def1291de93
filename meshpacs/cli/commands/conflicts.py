"""`meshpacs conflicts`: lists duplicate instances, and activates the chosen versions."""

from typing import TYPE_CHECKING

import click

from meshpacs.admin_client.transport import Client
from meshpacs.admin_client.wording import clock, plural
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.output import Json, Line, Lines, indented, listed
from meshpacs.cli.tables import Table
from meshpacs.node.core.home import Home, typable

if TYPE_CHECKING:
    from meshpacs.node.corrections.views import VersionsView

COMMANDS = {
    "Patients and corrections": {
        "conflicts": "List duplicate instances, and choose the active version."
    }
}


@node_command()
@click.argument("study_uid", required=False)
@click.option(
    "--use",
    type=click.Choice(["newer", "first"]),
    help="Use the newer or the first versions of the study's images.",
)
@click.option("--remove", is_flag=True, help="Remove the inactive versions permanently.")
def conflicts(study_uid: str | None, *, use: str | None, remove: bool, home: Home) -> Output:
    """List duplicate instances whose contents differ, and choose the active version.

    The first version is active until you decide, unless its modality has sent new pixels. The
    others are kept as inactive versions. If some of a study's images wait for a decision, --use
    applies only to those. Otherwise it applies to all of its duplicates.

        meshpacs conflicts 1.2.826.0.1.17 --use newer

    You can change the choice until you run --remove. Without a study, exits with 1 if any image is
    waiting for a decision.
    """
    actions = [use is not None, remove].count(True)
    if actions != (0 if study_uid is None else 1):
        raise click.UsageError("Give a study and either --use or --remove; or nothing, for a list.")
    client = Client(home)
    if study_uid is not None:
        # No time limit: all images of a study are read.
        if remove:
            done = client.post("/v1/conflicts/remove", {"study_uid": study_uid}, answer_s=None)
            said = f"{plural(done['removed'], 'version')} removed."
        else:
            body = {"study_uid": study_uid, "use": use}
            done = client.post("/v1/conflicts/use", body, answer_s=None)
            other = "first" if use == "newer" else "newer"
            said = f"The {use} versions are active. `--use {other}` changes that."
        yield Answer(done)
        yield said
        return
    document = client.get("/v1/conflicts")
    yield Answer(document, incomplete=document["conflicts"])
    lost = sum(not study["kept_bytes"] for study in document["conflicts"])
    yield from conflict_lines(document["studies"], lost)


def conflict_lines(documents: list[Json], lost: int = 0) -> Lines:
    """Yield the versions of each study side by side.

    `lost` is the number of images whose active version is missing from the disk.
    """
    from meshpacs.node.core.view_json import from_json
    from meshpacs.node.corrections.views import VersionsView
    from meshpacs.node.corrections.wording import version_findings

    studies = [from_json(VersionsView, document) for document in documents]
    if lost:
        yield (
            f"The active version of {plural(lost, 'image')} is missing from the disk; another one "
            "is kept. `meshpacs status` names the studies. Fetch or send them again, then choose."
        )
    elif not studies:
        yield Line("No conflicts: no duplicate instances differ.", "green")
    corrected = [study for study in studies if not study.undecided and not study.kept]
    if corrected:
        withdraw = typable("`meshpacs conflicts` STUDY_UID --use first").replace("`", "")
        yield f"Corrected studies; to withdraw a correction: {withdraw}"
        yield from listed([correction(study) for study in reversed(corrected)])
        yield ""
    for study in (study for study in studies if study not in corrected):
        yield f"Study {study.study_uid} ({study.origin}, {clock(study.arrived_us)})"
        yield from indented(version_findings(study))
        if study.differences:
            listing = Table("Attribute", "Active", "Inactive")
            for difference in study.differences:
                listing.add_row(difference.keyword, difference.used, difference.other)
            yield listing
        command = typable(f"meshpacs conflicts {study.study_uid}")
        first = "keeps" if study.undecided else "activates"
        yield f"  {command} --use newer   activates the newer version"
        yield f"  {command} --use first   {first} the first version"
        if not study.undecided:
            yield f"  {command} --remove   removes the inactive versions"
        yield ""


def correction(study: "VersionsView") -> str:
    """Say how a study's description was corrected."""
    changes = ", ".join(
        f"{difference.keyword} {difference.change}" for difference in study.differences
    )
    return (
        f"{study.study_uid}, {study.origin}, {clock(study.arrived_us)}: "
        f"{changes or 'only attributes that no list shows'}"
    )
