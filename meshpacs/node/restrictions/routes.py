"""Routes of the admin API for restricted patients."""

from meshpacs.node.core.routes import Routes
from meshpacs.node.restrictions.restrictions import Restrictions

ROUTES = Routes()
ROUTES.call("GET /v1/restrictions", "restrictions", Restrictions.all, "patients")


@ROUTES.add("POST /v1/restrict")
async def _restrict(restrictions: Restrictions, *, patient: str, off: bool = False) -> object:
    return await (restrictions.lift if off else restrictions.restrict)(patient)
