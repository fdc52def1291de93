"""The forms under "Settings" that change `config.toml`, as `meshpacs config set` does."""

import re
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from pathlib import Path
from urllib.parse import quote, unquote, urlsplit

import trio
from starlette.requests import Request
from starlette.responses import Response

from meshpacs.common.addresses import is_loopback, parse_address, write_address
from meshpacs.common.errors import LocalFault, MeshError
from meshpacs.common.limits import GIB
from meshpacs.common.phrases import Phrase, joined, phrase
from meshpacs.dicom.tls_key_store import (
    missing_key_error,
    read_credentials,
    unconstrained_authority,
)
from meshpacs.dicom.x509_certificates import as_pem, expiry_us, fingerprint_of, hosts_of
from meshpacs.features.whole_node import WholeNode
from meshpacs.node.audit.messages import Event
from meshpacs.node.core.config import (
    ALL_MEMBERS,
    DEFAULTS,
    NOTIFY_SMTP,
    SETTINGS,
    UNCONFIRMED,
    WHOLE_ID,
    Config,
    Value,
    mail_server,
)
from meshpacs.node.core.config_change import preview_settings, typed_value
from meshpacs.node.core.config_file import FIELDS, load_config, toml_value
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.default_issuer import default_issuer
from meshpacs.node.core.listed_clinics import HOLDER_KEYS
from meshpacs.operation.backup.backup import (
    check_is_no_file,
    encrypted_backups,
    lacks_paper,
    on_archive_disk,
    same_disk_note,
)
from meshpacs.operation.backup.schedule import scheduled
from meshpacs.operation.health.channels import SMTP_PORTS
from meshpacs.operation.s3.bucket_setup import S3Setup
from meshpacs.typed.lists import read_list, write_list
from meshpacs.typed.weekly_hours import WEEKDAYS
from meshpacs.web.callers import CALLER
from meshpacs.web.listeners import (
    EVERY_NETWORK,
    THIS_HOST,
    needs_tls,
    page_addresses,
    prepare_listeners,
)
from meshpacs.web.page.advice import advice_text
from meshpacs.web.page.form_answers import LastPage
from meshpacs.web.page.forms import Doubt, check_host_alone, read_form
from meshpacs.web.page.settings.settings import settings_page, sign_in_again
from meshpacs.web.page.texts import Texts
from meshpacs.web.page.view_base import (
    HEADERS,
    Effect,
    View,
    Views,
    address,
    done,
    get,
    post,
    redirect,
    texts_of,
)
from meshpacs.web.page.worklist.practice import senders
from meshpacs.web.proxy import PROXY
from meshpacs.web.users import UserRole

Fields = Mapping[str, str]
"""The texts in a form, by name. A box that is not ticked is missing."""

RANGES = {setting.key: setting.range for setting in SETTINGS.values() if setting.range}
"""The lowest and highest value of each number field, by its key."""

LABELS = {
    "reports.letterhead": "reports.letterhead", "web.idle_minutes": "settings.idle",
    "retention.years": "forms.years", "retention.birthday": "forms.birthday",
    "web.listen": "forms.web", "dicom.listen": "forms.dicom", "mesh.listen": "forms.mesh",
    "mesh.advertise": "forms.advertise", "hl7.listen": "practice.listen",
    "hl7.tls_listen": "practice.tls_listen", "hl7.hosts": "practice.hosts",
    "hl7.charset": "practice.charset", "hl7.modality": "practice.modality",
    "hl7.send_to": "results.send_to", "hl7.send_ca": "results.send_ca",
    "results.quiet_minutes": "results.quiet", "gdt.folder": "results.folder",
    "gdt.results_folder": "results.results_folder", "gdt.devices": "results.devices",
    "copies.least": "forms.least", "copies.most": "forms.most", "copies.space_gib": "forms.space",
    "copies.cache_gib": "forms.cache", "copies.limits": "forms.limits",
    "prefetch.priors": "forms.prefetch_priors", "prefetch.days": "forms.prefetch_days",
    "backup.folder": "forms.folder", "backup.time": "forms.time",
    "notify.mail": "forms.recipients", "notify.from": "forms.sender",
    "notify.smtp": "forms.mail_server", "notify.webhook": "forms.webhook",
    "readers.browse": "forms.browse", "readers.blocked": "forms.blocked",
    "copies.members": "forms.members",
}  # fmt: skip
"""The text that labels the field of each setting that an error may name."""


class Form:
    """One form, at `/settings/NAME` and in `settings_NAME.html`."""

    name: str
    keys: tuple[str, ...] = ()
    """The settings that have one field each, which is named by their key."""

    def __init__(self, node: WholeNode) -> None:
        self.node = node

    def fields(self, config: Config) -> Fields:
        """The form's field texts for a configuration."""
        values = {key: getattr(config, FIELDS[key]) for key in self.keys}
        return {key: _text(value) for key, value in values.items() if value is not False}

    def values(self, fields: Fields, _config: Config) -> dict[str, Value]:
        """The settings that the form's field texts stand for.

        `_config` has the current settings.
        """
        values: dict[str, Value] = {}
        for key in self.keys:
            default = getattr(DEFAULTS, FIELDS[key])
            if isinstance(default, bool):
                values[key] = key in fields
            elif key in fields:
                is_unlimited = default == inf and not fields[key]
                values[key] = inf if is_unlimited else typed_value(key, fields[key])
        return values

    def validate(self, fields: Fields) -> None:
        """Raise `LocalFault` for entries that are valid settings, but would not work."""

    def facts(self) -> Mapping[str, object]:
        """Further values for the form's template. This method may read files."""
        return {}


def _text(value: Value | bool) -> str:
    """The text of a setting's value in its form field.

    A list has one entry per line, and an unlimited value is an empty field.
    """
    if isinstance(value, tuple):
        return "\n".join(value)
    if isinstance(value, str):
        return value
    return "on" if value is True else "" if value == inf else toml_value(value)


class ClinicForm(Form):
    name = "clinic"
    keys = (
        *("name", "dicom.issuer", "reports.letterhead", "priors.matching"),
        *("retention.years", "retention.birthday"),
    )

    def facts(self) -> Mapping[str, object]:
        config = self.node.context.config.config
        return {"suggestion": "" if config.issuer else default_issuer(config.name, self.node.node)}


class SessionsForm(Form):
    name = "sessions"
    keys = ("web.second_factor", "web.idle_minutes")


class NetworkForm(Form):
    name = "network"
    keys = ("mesh.advertise",)

    def fields(self, config: Config) -> Fields:
        fields = {**super().fields(config), "title": write_list(config.ae_titles[:1])}
        context = self.node.context
        running = context.home.running() or {}
        waiting = context.config.view.waits_for_restart
        for server, addresses in _listening(config).items():
            hosts = [parse_address(address, any_port=True)[0] for address in addresses]
            scope = "off" if not hosts else "local" if all(map(is_loopback, hosts)) else "open"
            # The node may have got another port than the default, or any.
            bound = running.get(server) or ()
            bound = [bound] if isinstance(bound, str) else bound
            known = bound if bound and f"{server}.listen" not in waiting else addresses
            port = str(parse_address(known[0], any_port=True)[1]) if known else ""
            fields |= {server: scope, f"{server}_port": port}
        return fields

    def values(self, fields: Fields, config: Config) -> dict[str, Value]:
        values = super().values(fields, config)
        titles = read_list(fields.get("title", "")) or ("",)
        values["dicom.ae_titles"] = tuple(dict.fromkeys((*titles, *config.ae_titles[1:])))
        for server, addresses in _listening(config).items():
            scope = fields.get(server, "")
            port = fields.get(f"{server}_port", "").strip()
            hosts = [parse_address(address, any_port=True)[0] for address in addresses]
            if scope == "local":
                hosts = list(filter(is_loopback, hosts)) or [THIS_HOST]
            elif scope == "open":
                hosts = [EVERY_NETWORK] if all(map(is_loopback, hosts)) else hosts
            elif scope == "off" and (server == "dicom" or not hosts):
                hosts = []
            else:
                raise LocalFault("The form does not offer this choice.", "Choose it again.")
            listen = tuple(
                f"[{host}]:{port}" if ":" in host else f"{host}:{port}" for host in hosts
            )
            values[f"{server}.listen"] = "".join(listen) if server == "web" else listen
        return values

    def facts(self) -> Mapping[str, object]:
        context = self.node.context
        certificate = None
        with suppress(LocalFault):  # `health` reports it
            if credentials := read_credentials(context.home):
                authority = credentials.for_browsers
                certificate = {
                    "hosts": hosts_of(credentials.own),
                    "until_us": expiry_us(credentials.own),
                    "authority": authority and fingerprint_of(authority),
                    "problems": list(unconstrained_authority(credentials)),
                }
        web = (context.home.running() or {}).get("web", "")
        addresses = page_addresses(web, context.config.started_with.web_public_url)
        return {"addresses": addresses, "certificate": certificate}


def _listening(config: Config) -> dict[str, Sequence[str]]:
    web = (config.web_listen,) if config.web_listen else ()
    return {"web": web, "dicom": config.dicom_listen, "mesh": config.mesh_listen}


class PracticeForm(Form):
    name = "practice"
    keys = (
        *("hl7.listen", "hl7.tls_listen", "hl7.hosts", "hl7.charset", "hl7.modality"),
        "hl7.accession_field",
        *("hl7.send_to", "hl7.send_tls", "hl7.send_ca", "results.quiet_minutes"),
    )

    def facts(self) -> Mapping[str, object]:
        return senders(self.node)


def _ticked_clinics(context: NodeContext, config: Config, key: str) -> Iterator[str]:
    """The ids of the clinics in a list, and the entries that mean no other clinic."""
    others = context.other_archives()
    for entry in getattr(config, FIELDS[key]):
        if entry not in (ALL_MEMBERS, UNCONFIRMED):
            nodes = context.listed_clinics.meaning(key, entry)
            yield from [node.hex() for node in nodes if node in others] or [entry]


def _clinic_boxes(context: NodeContext, key: str) -> list[tuple[str, str, bool]]:
    """The check boxes of a list: entry, label, and whether it is another clinic.

    An entry that is none also gets a box, so that it stays until a user removes it.
    """
    names = context.names()
    clinics = {n.hex(): names[n] for n in sorted(context.other_archives(), key=names.__getitem__)}
    rest = (
        entry
        for entry in _ticked_clinics(context, context.config.config, key)
        if entry not in clinics
    )
    return [
        *((entry, name, True) for entry, name in clinics.items()),
        *((entry, context.listed_clinics.shown(key, entry), False) for entry in rest),
    ]


class ReadersForm(Form):
    """The form for `readers`, with a check box `KEY:ENTRY` for each clinic."""

    name = "readers"
    lists = ("readers.browse", "readers.blocked")

    def fields(self, config: Config) -> Fields:
        ticked = {
            f"{key}:{entry}": "on"
            for key in self.lists
            for entry in _ticked_clinics(self.node.context, config, key)
        }
        ticked["consent"] = config.readers_consent
        return ticked | {"browse": "all" if "*" in config.readers_browse else "chosen"}

    def values(self, fields: Fields, _config: Config) -> dict[str, Value]:
        boxes = [name.partition(":") for name in sorted(fields)]
        values: dict[str, Value] = {
            key: tuple(entry for of, _, entry in boxes if of == key) for key in self.lists
        }
        if fields.get("browse") == "all":
            values["readers.browse"] = ("*",)
        if "consent" in fields:
            values["readers.consent"] = fields["consent"]
        return values

    def facts(self) -> Mapping[str, object]:
        return {"choices": {key: _clinic_boxes(self.node.context, key) for key in self.lists}}


class GdtForm(Form):
    name = "gdt"
    keys = ("gdt.folder", "gdt.results_folder", "gdt.devices", "results.quiet_minutes")

    def facts(self) -> Mapping[str, object]:
        return {"page": self.node.results.page}


class ReplicationForm(Form):
    name = "replication"
    keys = (
        *("copies.least", "copies.most", "copies.space_gib", "copies.cache_gib", "copies.limits"),
        *("copies.moves", "prefetch.enabled", "prefetch.priors", "prefetch.days"),
    )

    def fields(self, config: Config) -> Fields:
        return {
            **super().fields(config),
            "members": "all" if "*" in config.holders else "chosen",
            **dict.fromkeys(_ticked_clinics(self.node.context, config, "copies.members"), "on"),
            **({UNCONFIRMED: "on"} if UNCONFIRMED in config.copies_members else {}),
        }

    def values(self, fields: Fields, config: Config) -> dict[str, Value]:
        entries = UNCONFIRMED, *config.holders
        chosen = sorted(name for name in fields if name in entries or WHOLE_ID.fullmatch(name))
        is_limited = fields.get("members") == "chosen" or config.is_separate_practice
        members = tuple(chosen) if is_limited else ("*",)
        return {**super().values(fields, config), "copies.members": members}

    def facts(self) -> Mapping[str, object]:
        context = self.node.context
        config = context.config.config
        return {
            "members": _clinic_boxes(context, "copies.members"),
            "is_separate": config.is_separate_practice,
            "space": config.copies_space_gib * GIB,
        }


class BackupForm(Form):
    name = "backup"
    keys = ("backup.folder", "backup.encrypt", "backup.time")

    def fields(self, config: Config) -> Fields:
        return {**super().fields(config), **dict.fromkeys(config.backup_days, "on")}

    def values(self, fields: Fields, config: Config) -> dict[str, Value]:
        days = tuple(day for day in WEEKDAYS if day in fields)
        return {**super().values(fields, config), "backup.days": days}

    def validate(self, fields: Fields) -> None:
        if folder := fields.get("backup.folder", "").strip():
            check_is_no_file(Path(folder))
            if folder != self.node.context.config.config.backup_folder:
                _check_parent_exists(Path(folder))
            if not any(day in fields for day in WEEKDAYS):
                raise LocalFault(
                    "No day is ticked, so no backup would be made.",
                    "Tick a day, or leave the folder empty.",
                )

    def facts(self) -> Mapping[str, object]:
        context = self.node.context
        schedule = self.node.backup_schedule
        folder = context.config.config.backup_folder
        is_on_archive_disk = str(Path(folder)) in on_archive_disk(
            context.home, context.config.config
        )
        return {
            "weekdays": WEEKDAYS,
            "same_disk": same_disk_note(folder) if is_on_archive_disk else None,
            "folder": folder,
            "is_encrypted": str(Path(folder)) in encrypted_backups(context.home),
            "lacks_paper": lacks_paper(context.home, context.config.config),
            "made_us": schedule.made_us,
            "next_us": scheduled(context.config.config, context.clock.wall(), ahead=True),
            "progress": schedule.progress,
            "failure": schedule.failure,
        }


def _check_parent_exists(folder: Path) -> None:
    with suppress(OSError):  # the backup reports it
        if folder.is_absolute() and not folder.parent.is_dir():
            raise LocalFault("{folder} does not exist.", "Mount the disk, or create it.").format(
                folder=folder.parent
            )


class MailForm(Form):
    name = "mail"
    keys = ("notify.from", "notify.format")

    def fields(self, config: Config) -> Fields:
        """The fields without password and webhook, which stay unless new ones are typed."""
        is_default = config.notify_smtp == NOTIFY_SMTP  # its port would suit no other server
        server = mail_server("smtp://" if is_default else config.notify_smtp)
        return {
            "recipients": ", ".join(config.notify_mail),
            **super().fields(config),
            "scheme": server.scheme,
            "server": server.hostname or "",
            "port": str(server.port or ""),
            "user": unquote(server.username or ""),
            **({"all_clinics": "on"} if config.notify_all_clinics else {}),
        }

    def values(self, fields: Fields, config: Config) -> dict[str, Value]:
        server = fields.get("server", "").strip()
        user = fields.get("user", "").strip()
        old = mail_server(config.notify_smtp)
        password = fields.get("password", "")
        # Another server must not get the stored password.
        if not password and (old.hostname, unquote(old.username or "")) == (server.lower(), user):
            password = unquote(old.password or "")
        login = f"{quote(user, safe='')}:{quote(password, safe='')}@" if user else ""
        host, _ = parse_address(write_address(server or "localhost", 1))
        place = f"[{host}]" if ":" in host else host
        place += f":{port}" if (port := fields.get("port", "").strip()) else ""
        webhook = fields.get("webhook", "").strip() or config.notify_webhook
        return {
            "notify.mail": typed_value("notify.mail", fields.get("recipients", "")),
            **super().values(fields, config),
            "notify.smtp": f"{fields.get('scheme')}://{login}{place}" if server else NOTIFY_SMTP,
            "notify.webhook": "" if "no_webhook" in fields else webhook,
            "notify.all_clinics": "all_clinics" in fields,
        }

    def validate(self, fields: Fields) -> None:
        check_host_alone(fields.get("server", "").strip())

    def facts(self) -> Mapping[str, object]:
        config = self.node.context.config.config
        return {
            "ports": SMTP_PORTS,
            "has_password": bool(mail_server(config.notify_smtp).password),
            "webhook_host": urlsplit(config.notify_webhook).hostname,
        }


class SettingsForms(Views):
    """Shows and saves the forms, and restarts the node."""

    def views(self) -> Iterator[View]:
        yield from super().views()
        for kind in (
            ClinicForm,
            SessionsForm,
            NetworkForm,
            PracticeForm,
            ReadersForm,
            ReplicationForm,
            BackupForm,
            GdtForm,
            MailForm,
        ):
            form = kind(self._node)
            path = f"/settings/{kind.name}"
            yield View(path, partial(self.show, form), "GET", UserRole.ADMINISTRATOR)
            yield View(path, partial(self.save, form), "POST", UserRole.ADMINISTRATOR)

    def _written(self) -> Config:
        """The settings in `config.toml`, without the options of the command line.

        If the file has an error, the running configuration is returned instead.
        """
        config = self._node.context.config
        try:
            return load_config(config.file)
        except LocalFault:
            return config.config

    async def show(self, form: Form, request: Request) -> Response:
        fields = await trio.to_thread.run_sync(lambda: form.fields(self._written()))
        facts = {**await trio.to_thread.run_sync(form.facts), "ranges": RANGES}
        template = f"settings_{form.name}.html"
        return settings_page(self._writer, request, template, fields=fields, **facts)

    async def save(self, form: Form, request: Request) -> Response:
        """Write the settings whose fields the user has changed."""
        sent = await read_form(request)
        context = self._node.context
        config = await trio.to_thread.run_sync(self._written)
        present = form.fields(config)
        fields = sent.merged(present)
        fields.pop(UNCONFIRMED, None)  # it has no box, so saving the form confirms the holders
        await trio.to_thread.run_sync(form.validate, fields)
        try:
            before = form.values(present, config)
            changes = {k: v for k, v in form.values(fields, config).items() if v != before[k]}
            changes = await trio.to_thread.run_sync(context.listed_clinics.with_ids, changes)
            _check_stays_reachable(request, changes)
            if "anyway" not in sent and not HOLDER_KEYS.isdisjoint(changes):
                await self._check_holders(changes)
            if "test" in sent:  # first, because a form that shows an error has saved nothing
                new = await trio.to_thread.run_sync(preview_settings, context.config.file, changes)
                await self._node.notifier.send_test(new)
            host = fields.get("certificate_host", "").strip()
            prepare = partial(prepare_listeners, context.home, host=host)
            await self._node.change_settings(changes, prepare)
        except Doubt:
            raise
        except MeshError as error:
            words = partial(_in_page_words, texts=texts_of(request), file=context.config.file)
            unsaved = phrase("Nothing was saved.") if "test" in sent else ""
            raise LocalFault(words(error.what), joined(words(error.mend), unsaved)) from error
        if changes.get("backup.folder"):
            key_page = await self._key_page(request) if await self._lacks_paper() else None
            self._node.backup_schedule.start()  # shows at once whether the folder can be used
            if key_page is not None:
                return key_page
        result = "settings.tested" if "test" in sent else "settings.saved"
        confirmed = done(request, f"/settings/{form.name}", result)
        return sign_in_again(self._writer, request) or confirmed

    async def _check_holders(self, changes: Mapping[str, Value]) -> None:
        """Raise `Doubt` if a change would bring deleted studies back."""
        context = self._node.context
        new = await trio.to_thread.run_sync(preview_settings, context.config.file, changes)
        if warning := await self._node.copies.warn_of_holders(context.listed_clinics.holders(new)):
            raise Doubt(warning, "anyway")

    @get("/settings/authority.pem", UserRole.ADMINISTRATOR)
    async def authority(self, _request: Request) -> Response:
        """Download the certificate of the authority that browsers should trust."""
        credentials = await trio.to_thread.run_sync(read_credentials, self._node.context.home)
        if credentials is None or credentials.for_browsers is None:
            raise missing_key_error()
        headers = HEADERS | {"Content-Disposition": 'attachment; filename="authority.pem"'}
        return Response(as_pem([credentials.for_browsers]), 200, headers, "application/x-pem-file")

    @get("/settings/backup/state", UserRole.ADMINISTRATOR)
    async def backup_state(self, request: Request) -> Response:
        """The part of the backup's view that refreshes itself."""
        facts = await trio.to_thread.run_sync(BackupForm(self._node).facts)
        return self._writer.page(request, "backup_state.html", status=200, **facts)

    @post("/settings/backup/start", UserRole.ADMINISTRATOR, Effect.ADDS)
    async def start_backup(self, request: Request) -> Response:
        self._node.backup_schedule.start(new="new" in await read_form(request))
        self._node.audit.note(Event.CHANGED, detail="backup started")
        return done(request, "/settings/backup", "forms.backup_started")

    @post("/settings/backup/key", UserRole.ADMINISTRATOR, Effect.ADDS)
    async def backup_key(self, request: Request) -> Response:
        """Show the backup key, and ask the user to type it back. Then it is never shown again."""
        form = await read_form(request)
        if not await self._lacks_paper():
            return redirect(request, "/settings/backup")
        if "show" in form:
            return await self._key_page(request)
        if "typed" not in form:
            return self._writer.page(request, "settings_backup_key.html", key="", fields={})
        await trio.to_thread.run_sync(S3Setup(self._node.context.home).confirm_key, form["typed"])
        return done(request, "/settings/backup", "forms.key_right")

    async def _lacks_paper(self) -> bool:
        context = self._node.context
        return await trio.to_thread.run_sync(lacks_paper, context.home, context.config.config)

    async def _key_page(self, request: Request) -> Response:
        key = await trio.to_thread.run_sync(S3Setup(self._node.context.home).key)
        self._node.audit.note(Event.CHANGED, detail="backup key shown")
        return self._writer.secret_page(request, "settings_backup_key.html", key=key)

    @post("/settings/restart", UserRole.ADMINISTRATOR, Effect.ADDS)
    async def restart(self, request: Request) -> Response:
        """Restart the node.

        The response is a page that waits for the restart, and then leads to the address that the
        web page has by then.
        """
        context = self._node.context
        back = (await read_form(request)).get("form", "")
        view = f"/settings/{back}" if back.isalpha() else "/settings"
        path = f"/started?next={view}&after={context.boot}"
        target = address(request, path)
        config = context.config.config
        if "web.listen" in context.config.view.waits_for_restart and config.web_listen:
            port = parse_address(config.web_listen, any_port=True)[1]
            if not config.web_public_url and port not in (0, request.url.port):
                target = str(request.base_url.replace(port=port)).rstrip("/") + path
            if request.url.scheme == "https" and not needs_tls(config.web_listen):
                target = page_addresses(config.web_listen, config.web_public_url)[0] + path
        self._node.restart()
        page = self._writer.write(request, "starting.html", target=target, step=0)
        return LastPage(page, 200, HEADERS)

    @get("/started", role=None)
    async def started(self, request: Request) -> Response:
        """Lead to the view `next`, unless the node still runs under the boot number `after`.

        It is open to all, because nobody is signed in after a restore.
        """
        context = self._node.context
        after = request.query_params.get("after")
        if after == str(context.boot):
            return Response(status_code=204, headers=HEADERS)
        view = request.query_params.get("next", "")
        view = view if re.fullmatch("(/[a-z]+)+", view) else "/"
        if request.scope[CALLER] is None:
            return redirect(request, f"/sign-in?next={view}")
        if after and not context.config.reverted:
            return done(request, view, "settings.restarted")
        return redirect(request, view)


def _in_page_words(message: str, texts: Texts, file: Path) -> str:
    """A part of an error about `config.toml`, with the labels of the fields in place of keys."""
    first = message.values.get("part0", message) if isinstance(message, Phrase) else message
    if isinstance(first, Phrase) and {"table", "example"} <= first.values.keys():
        if first.values["name"] == "smtp":  # the form has a field for each part of this address
            return ""
        example = tomllib.loads(f"example = {first.values['example']}")["example"]
        shown = ", ".join(example) if isinstance(example, list) else example
        return phrase("{text}", text=texts("forms.example", text=shown))
    translated = advice_text(texts.language, message)
    text = translated.removeprefix(f"{file}: ").removeprefix(f"{file.name}: ")
    for key, label in LABELS.items():
        text = text.replace(key, texts(label))
    return message if text == translated else phrase("{text}", text=text)


def _check_stays_reachable(request: Request, changes: Mapping[str, Value]) -> None:
    peer = request.scope.get(PROXY) or (request.client.host if request.client else "")
    is_remote = peer and not is_loopback(peer)
    if is_remote and "web.listen" in changes and not needs_tls(str(changes["web.listen"])):
        raise LocalFault(
            "You would lock yourself out, as you are at another computer.",
            "Change this in a browser on the node's own computer.",
        )
