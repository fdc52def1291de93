"""Routes of the admin API for the audit log."""

from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.audit.audit_requests import AuditRequests
from meshpacs.node.audit.views import AuditEntriesView
from meshpacs.node.core.routes import Routes
from meshpacs.node.patients.patients import Patients

ROUTES = Routes()
ROUTES.call("GET /v1/access/check", "audit", AuditLog.check)


@ROUTES.add("GET /v1/access")
async def _access(
    audit: AuditLog,
    audit_requests: AuditRequests,
    patients: Patients,
    *,
    patient: str = "",
    study: str = "",
    everywhere: str | None = None,
    holders: str | None = None,
) -> object:
    """The audit log. With `everywhere=`, the other clinics are asked. `holders=yes` asks them only
    about this clinic's studies; that is the default if it limits its readers, and `no` otherwise.
    """
    if everywhere is not None:
        return await audit_requests.ask(patients, patient, study)
    if audit_requests.asks_holders if holders is None else holders != "no":
        return await audit_requests.ask_holders(patient, study)
    return AuditEntriesView(await audit.who(patient, study))
