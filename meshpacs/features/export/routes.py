"""Routes of the admin API that export the clinic's own studies, and import their decisions."""

from meshpacs.common.decision_rows import Decision
from meshpacs.common.errors import LocalFault
from meshpacs.features.export.archive_export import ArchiveExport, Node
from meshpacs.features.export.views import ArchiveExportView
from meshpacs.node.core.routes import Routes, SendEvents, absolute_path
from meshpacs.node.core.view_json import to_json
from meshpacs.transcoding.patient_issuer import issuer_to_add

ROUTES = Routes()


@ROUTES.add("POST /v1/export/archive", last_event="exported")
async def _export_archive(
    node: Node,
    send: SendEvents,
    *,
    folder: str,
    keys: tuple[str, ...] = (),
    all: bool = False,  # noqa: A002 - the key
    verify: bool = False,
) -> object:
    """Give `keys`, as for `/v1/find` at the level of studies, or else `all`."""
    if all == bool(keys):
        raise LocalFault("It is not clear what to export.", "Give keys, or else `all`.")

    async def report(view: ArchiveExportView) -> None:
        await send({"event": "progress", **to_json(view)})

    return await ArchiveExport(node, absolute_path(folder), keys, verify=verify).run(report)


@ROUTES.add("POST /v1/import/decisions")
async def _import_decisions(
    node: Node,
    *,
    rows: tuple[Decision, ...],
    issuer: str = "",
    named: bool = False,
    check: bool = False,
) -> object:
    """Rows of an export's `decisions.csv`: legal holds after the images, all others before.

    Unless `named`, consents and links count only for new Patient IDs. `reasons` says for each row
    why it was not applied, or is empty. With `check` nothing is applied, and only the rows whose
    Patient ID is another person's here have a reason; `originals`, `without_studies` and `growth`
    then say which Patient IDs have no study, and what the rows would add to each limited list.
    """
    issuer = issuer and issuer_to_add(issuer, node.context.config.config.issuer)
    if check:
        return await node.exported_decisions.check(rows, issuer)
    return {"reasons": await node.exported_decisions.take_over(rows, issuer, is_named=named)}
