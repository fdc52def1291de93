"""Routes of the admin API for restrictions and consents."""

from meshpacs.node.core.routes import Routes
from meshpacs.node.restrictions.consent_commands import Consents
from meshpacs.node.restrictions.restrictions import Restrictions

ROUTES = Routes()
ROUTES.call("GET /v1/restrictions", "restrictions", Restrictions.all, "patients")


@ROUTES.add("POST /v1/restrict")
async def _restrict(restrictions: Restrictions, *, patient: str, off: bool = False) -> object:
    return await (restrictions.lift if off else restrictions.restrict)(patient)


ROUTES.call("GET /v1/patients/consents", "consents", Consents.all, "patients")


@ROUTES.add("POST /v1/patients/consent")
async def _consent(consents: Consents, *, patient: str, date: str = "") -> object:
    return await consents.give(patient, date, any_case=True)


@ROUTES.add("POST /v1/patients/consent/withdraw")
async def _withdraw(consents: Consents, *, patient: str) -> object:
    return await consents.withdraw(patient)
