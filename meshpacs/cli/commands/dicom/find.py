"""`meshpacs dicom find`: searches another DICOM archive (C-FIND)."""

import click

from meshpacs.cli.commands.dicom import remote_ae
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.options import LEVELS
from meshpacs.cli.tables import Table
from meshpacs.cli.typed_options import AE_KEYS
from meshpacs.node.core.home import Home

DEFAULT_KEYS = {
    "patient": ("PatientName", "PatientBirthDate", "PatientSex"),
    "study": ("PatientName", "PatientID", "StudyDate", "ModalitiesInStudy", "StudyDescription"),
    "series": ("Modality", "SeriesNumber", "SeriesDescription"),
    "image": ("InstanceNumber", "SOPClassUID"),
}
"""The attributes that are requested at each level if no KEY is given."""


@node_command()
@remote_ae.remote_ae_options
@click.argument("keys", nargs=-1, callback=AE_KEYS, metavar="[KEY=VALUE]…")
@click.option("--level", type=LEVELS, default="study", show_default=True, help="What to list.")
@click.option(
    "--limit",
    type=click.IntRange(1, 10_000),
    default=500,
    show_default=True,
    help="Maximum number of matches to show.",
)
def find(
    ae: remote_ae.TypedAe, keys: tuple[str, ...], level: str, limit: int, home: Home
) -> Output:
    """Search another DICOM archive, as a workstation does (C-FIND).

        meshpacs dicom find PACS 'PatientName=Meier*'

    AE is a title from `meshpacs dicom ae list`, or TITLE@HOST:PORT. The keys are those of
    `meshpacs find`; a KEY without a value is only shown. Exits with 1 if the answer is incomplete.
    """
    import trio

    from meshpacs.dataset.attributes import Level
    from meshpacs.dataset.dicom_json import readable
    from meshpacs.dataset.uids import PATIENT_ROOT_FIND, STUDY_ROOT_FIND
    from meshpacs.dicom.protocol.statuses import SUCCESS
    from meshpacs.dicom.scu.c_find import FindResult, ask
    from meshpacs.dicom.scu.requestor import open_association
    from meshpacs.query.parser import parse_keys

    remote = remote_ae.find_remote_ae(ae, home)
    query_level = Level(level.upper())
    query_keys = parse_keys(keys or DEFAULT_KEYS[level.lower()], query_level)
    sop_class = PATIENT_ROOT_FIND if query_level is Level.PATIENT else STUDY_ROOT_FIND

    async def search() -> FindResult:
        async with open_association(remote, sop_class) as requestor:
            return await ask(requestor, sop_class, query_level, query_keys, limit=limit)

    answer = trio.run(search)
    complete = answer.status == SUCCESS and not answer.comment and not answer.cut
    rows = [readable(row) for row in answer.rows]
    yield Answer(
        {
            "title": remote.called,
            "status": f"{answer.status:04X}",
            "comment": answer.comment,
            "cut": answer.cut,
            "rows": rows,
        },
        incomplete=not complete,
    )
    for row in rows:
        listing = Table("", "")
        for keyword, value in row.items():
            listing.add_row(keyword, str(value))
        yield listing
        yield ""
    more = ", and there are more" if answer.cut else ""
    yield f"{len(rows)} found{more}. {remote_ae.status_text(answer.status, answer.comment)}"
