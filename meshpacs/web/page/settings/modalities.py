"""The view "Modalities": AEs that may call this node, or that it sends to."""

from collections.abc import Iterable
from functools import partial

import trio
from starlette.requests import Request
from starlette.responses import Response

from meshpacs.common.addresses import is_loopback, parse_address, write_address
from meshpacs.common.errors import LocalFault
from meshpacs.common.limits import MAX_RECENT_CALLERS
from meshpacs.dataset.dates import DAY_US
from meshpacs.dicom.ae_activity import activity_of, is_approved, silent_entries
from meshpacs.dicom.ae_registry import (
    SERVICES,
    RemoteAe,
    add_ae,
    change_ae,
    move_ae,
    read_ae_registry,
    remove_ae,
)
from meshpacs.dicom.scu.c_echo import measure_echo
from meshpacs.dicom.scu.requestor import AeEndpoint, endpoint_of
from meshpacs.dicom.tls_key_store import read_credentials
from meshpacs.features.forwarding.views import UNSENT
from meshpacs.features.whole_node import WholeNode
from meshpacs.node.core.own_addresses import advertised
from meshpacs.web.page.forms import Form, check_host_alone, choice, invalid_form, read_form
from meshpacs.web.page.setup.setup import LAST_STEP, Step
from meshpacs.web.page.view_base import (
    Effect,
    Views,
    done,
    get,
    post,
    redirect,
    status_answer,
    texts_of,
)
from meshpacs.web.users import UserRole

SENDS = ("echo", "store", "commit")
"""The services of a modality."""

SEARCHES = ("echo", "find", "get", "move")
"""The services of a workstation."""


class ModalityViews(Views):
    """Shows and changes the AE registry, as `meshpacs dicom ae` does."""

    @get("/machines", UserRole.ADMINISTRATOR)
    async def show(self, request: Request) -> Response:
        """List all AEs, and the settings that they need to reach this node."""
        shared = self._node.delivery.shared()
        rules = await self._node.forwarding.views()
        return await self._page(
            request, "modalities.html", shared=shared, rules=rules, unsent=UNSENT
        )

    @get("/machines/forwarding", UserRole.ADMINISTRATOR)
    async def forwarding(self, request: Request) -> Response:
        """The table of forwarding rules, which refreshes itself."""
        rules = await self._node.forwarding.views()
        return self._writer.page(request, "forwarding_rules.html", rules=rules, unsent=UNSENT)

    @get(LAST_STEP, UserRole.ADMINISTRATOR)
    async def first(self, request: Request) -> Response:
        """Show the last step of `meshpacs setup`, which connects the first modality."""
        founder = self._node.context.is_founder
        return await self._page(request, "setup_modality.html", step=Step.DONE, founder=founder)

    @get("/machines/callers", UserRole.ADMINISTRATOR)
    async def callers(self, request: Request) -> Response:
        """The list of recent callers, which refreshes itself."""
        return await self._page(request, "callers.html", step="setup" in request.query_params)

    async def _page(self, request: Request, template: str, **values: object) -> Response:
        context = self._node.context
        aes = await trio.to_thread.run_sync(read_ae_registry, context.home.ae_registry_file)
        running = await trio.to_thread.run_sync(context.home.running) or {}
        addresses = [
            (*parse_address(address), server == "dicom_tls")
            for server in ("dicom", "dicom_tls")
            for address in advertised(running.get(server, ()), ()) or running.get(server, ())
        ]
        callers = self._node.dicom_callers.all()
        return self._writer.page(
            request,
            template,
            status=200,
            aes=aes,
            all_services=SERVICES,
            activity=partial(activity_of, entries=aes, callers=callers),
            titles=context.config.config.ae_titles,
            addresses=addresses,
            is_local=all(is_loopback(host) for host, _, _ in addresses),
            callers=[
                (
                    caller,
                    is_approved(caller, aes),
                    _entry(aes, caller.title, caller.host),
                    silent_entries(caller.title, caller.rejected_since_us, aes, callers),
                )
                for caller in callers[:MAX_RECENT_CALLERS]
            ],
            **({"step": 0} | values),
        )

    @post("/machines/approve", UserRole.ADMINISTRATOR)
    async def approve(self, request: Request) -> Response:
        """Add a caller that was refused to the AE registry, for its address only."""
        form = await read_form(request)
        title = form.get("title", "")
        services = _at_least_one(form.get("services", "").split())
        form.check(await self._listed(form))
        file = self._node.context.home.ae_registry_file
        work = partial(add_ae, file, title, _address_in(form), services=services)
        entry = await trio.to_thread.run_sync(work)
        if "setup" in form:  # its list of callers confirms the approval
            return redirect(request, LAST_STEP)
        return _approved(request, entry)

    @post("/machines/change", UserRole.ADMINISTRATOR)
    async def change(self, request: Request) -> Response:
        """Give a listed AE another port, or other services."""
        form = await read_form(request)
        form.check(await self._listed(form))
        change = partial(
            change_ae,
            self._node.context.home.ae_registry_file,
            form.get("title", ""),
            form.get("host", ""),
            port=choice(int, form.get("port") or "0"),
            services=_at_least_one(service for service in SERVICES if service in form),
        )
        await trio.to_thread.run_sync(change)
        return done(request, "/machines", "settings.saved")

    @post("/machines/move", UserRole.ADMINISTRATOR)
    async def move(self, request: Request) -> Response:
        """Move an entry to the address from which its title was refused."""
        form = await read_form(request)
        title = form.get("title", "")
        host = form.get("host", "")
        former = form.get("former", "")
        file = self._node.context.home.ae_registry_file
        aes = await trio.to_thread.run_sync(read_ae_registry, file)
        form.check((_entry(aes, title, former), _entry(aes, title, host)))
        await trio.to_thread.run_sync(move_ae, file, title, host, former)
        if "setup" in form:
            return redirect(request, LAST_STEP)
        return done(request, "/machines", "modalities.moved", title=title, host=host)

    @post("/machines", UserRole.ADMINISTRATOR, Effect.ADDS)
    async def add(self, request: Request) -> Response:
        """Add an AE to the registry."""
        form = await read_form(request)
        services = _at_least_one(
            service
            for service in SERVICES
            if (service in SENDS and "sends" in form)
            or (service in SEARCHES and "searches" in form)
            or (service == "worklist" and "worklist" in form)
        )
        work = partial(
            add_ae,
            self._node.context.home.ae_registry_file,
            form.get("title", "").strip(),
            _address_in(form),
            services=services,
            tls="tls" in form,
            shared="shared" in form,
            local_ids=False if "no_local_ids" in form else None,
        )
        entry = await trio.to_thread.run_sync(work)
        return _approved(request, entry)

    @post("/machines/local-ids", UserRole.ADMINISTRATOR)
    async def use_local_ids(self, request: Request) -> Response:
        """Give a listed workstation confirmed priors under this clinic's Patient IDs."""
        form = await read_form(request)
        entry = await self._listed(form)
        form.check(entry)
        if entry is None:
            raise invalid_form()
        file = self._node.context.home.ae_registry_file
        change = partial(add_ae, file, entry.title, entry.host, local_ids=True)
        await trio.to_thread.run_sync(change)
        return done(request, "/machines", "modalities.uses_local_ids", title=entry.title)

    @post("/machines/remove", UserRole.ADMINISTRATOR)
    async def remove(self, request: Request) -> Response:
        form = await read_form(request)
        form.check(await self._listed(form))
        file = self._node.context.home.ae_registry_file
        title = form.get("title", "")
        await trio.to_thread.run_sync(remove_ae, file, title, form.get("host", ""))
        return done(request, "/machines", "settings.removed", name=title)

    async def _listed(self, form: Form) -> RemoteAe | None:
        """The entry of the AE that a form names."""
        file = self._node.context.home.ae_registry_file
        aes = await trio.to_thread.run_sync(read_ae_registry, file)
        return _entry(aes, form.get("title", ""), form.get("host", ""))

    @post("/machines/check", UserRole.ADMINISTRATOR, Effect.READS)
    async def check(self, request: Request) -> Response:
        """Test the connection to an AE, and say how quickly it answers."""
        form = await read_form(request)
        title = form.get("title", "")
        host = form.get("host", "")
        if not host:
            await self._node.delivery.check(title)
            return status_answer(texts_of(request)("modalities.answers"))
        answers = await measure_echo(await trio.to_thread.run_sync(self._endpoint, title, host))
        took_ms = max(1, answers.took_us[0] // 1000)
        return status_answer(texts_of(request)("modalities.answers_in", n=took_ms))

    def _endpoint(self, title: str, host: str) -> AeEndpoint:
        """A listed AE, as this node connects to it."""
        home = self._node.context.home
        entry = _entry(read_ae_registry(home.ae_registry_file), title, host)
        if entry is None or not entry.port:
            raise LocalFault(
                "No AE {title!r} with a port is listed.", "Add it with the port, then test it."
            ).format(title=title)
        own = self._node.context.config.config.ae_titles[0]
        return endpoint_of(entry, own, read_credentials(home) if entry.tls else None)


def _at_least_one(services: Iterable[str]) -> tuple[str, ...]:
    if chosen := tuple(services):
        return chosen
    raise LocalFault("No service is chosen.", "Choose the services that the AE may use.")


def _address_in(form: Form) -> str:
    """`HOST` or `HOST:PORT`, from the two fields."""
    host = form.get("host", "").strip()
    if not (port := form.get("port", "").strip()):
        return host
    check_host_alone(host)
    return write_address(host.strip("[]"), choice(int, port))


def _approved(request: Request, entry: RemoteAe) -> Response:
    lacks_port = "move" in entry.services and not entry.port
    result = "modalities.added_without_port" if lacks_port else "modalities.added"
    return done(request, "/machines", result, title=entry.title)


def _entry(aes: tuple[RemoteAe, ...], title: str, host: str) -> RemoteAe | None:
    return next((ae for ae in aes if (ae.title, ae.host) == (title, host)), None)


async def count_unapproved(node: WholeNode) -> int:
    """Count the unlisted AEs that have called within a day. One that gives up drops out."""
    since_us = node.context.clock.wall() - DAY_US
    recent = (caller for caller in node.dicom_callers.all() if caller.at_us > since_us)
    if not (unlisted := [caller for caller in recent if caller.lacks_entry]):
        return 0
    aes = await trio.to_thread.run_sync(read_ae_registry, node.context.home.ae_registry_file)
    return sum(not is_approved(caller, aes) for caller in unlisted)
