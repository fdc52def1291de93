"""Checks the values of a configuration beyond their types: ranges, addresses and names."""

import difflib
import re
from collections.abc import Iterator
from contextlib import contextmanager
from ipaddress import ip_network
from math import inf
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from meshpacs.archive.s3.location import Location
from meshpacs.common import limits
from meshpacs.common.addresses import (
    AE_TITLE_RULE,
    is_ae_title,
    is_loopback,
    is_wildcard,
    parse_address,
)
from meshpacs.common.errors import LocalFault
from meshpacs.common.limits import MAX_MEMBERS
from meshpacs.common.phrases import joined, phrase
from meshpacs.common.structs import replace
from meshpacs.node.core.config import (
    DEFAULTS,
    PRIVATE_CLASSES,
    SETTINGS,
    TITLES,
    Config,
    Setting,
    mail_server,
    see_example,
)
from meshpacs.typed.hl7_charsets import codec_of
from meshpacs.typed.modalities import read_modality
from meshpacs.typed.speed_limits import read_limits
from meshpacs.typed.times import read_time
from meshpacs.typed.weekly_hours import read_weekdays

_ISO_IR = (6, 13, 100, 101, 109, 110, 126, 127, 138, 144, 148, 166, 192, 203)
CHARSETS = (*(f"ISO_IR {number}" for number in _ISO_IR), "GB18030", "GBK")
"""Character sets that can be the default: PS3.3 tables C.12-2 and C.12-5."""


def with_clean_values(config: Config, file: str) -> Config:
    """The configuration with name, days, times and bandwidth limits in one spelling.

    Raises:
        LocalFault: one cannot be read; the error mentions `file`.
    """
    clean: dict[str, Any] = {"name": config.name.strip()}
    for field, setting in SETTINGS.items():
        value = getattr(config, field)
        with naming_key(file, setting.key):
            if setting.kind == "bandwidth":
                clean[field] = tuple(map(str, read_limits(value)))
            elif setting.kind == "days":
                clean[field] = read_weekdays(" ".join(value))
            elif setting.kind == "time":
                clean[field] = read_time(value)
            elif setting.kind == "modality":
                clean[field] = value and read_modality(value)
    return replace(config, **clean)


@contextmanager
def naming_key(file: str, key: str) -> Iterator[None]:
    """Add the file and the key to a `LocalFault` of the block."""
    try:
        yield
    except LocalFault as error:
        raise LocalFault("{file}: {key}: {cause}", error.mend).format(
            file=file, key=key, cause=error.what
        ) from error


def check_config(config: Config, file: str) -> None:
    """Check the values; errors mention `file`.

    Raises:
        LocalFault: a value is invalid.
    """
    if (
        not config.name.strip()
        or len(config.name) > limits.MAX_NAME_CHARACTERS
        or not config.name.isprintable()
    ):
        raise LocalFault(
            "{file}: name must be 1 to {limit} printable characters.",
            "The other clinics see it. No-break spaces do not count as printable.",
        ).format(file=file, limit=limits.MAX_NAME_CHARACTERS)
    for field, setting in SETTINGS.items():
        value = getattr(config, field)
        if setting.range is not None and value != getattr(DEFAULTS, field):
            _check_range(file, field, value, *setting.range)
        if setting.kind is not None and value:
            _check_kind(file, setting, (value,) if isinstance(value, str) else value)
    for key, value in (
        ("mesh.listen", config.mesh_listen),
        ("http.listen", config.http_listen),
        ("dicom.worklist", config.worklist.strip()),
    ):
        if not value:
            raise LocalFault("{file}: {key} is empty.", see_example(key)).format(file=file, key=key)
    _check_web(file, config)
    if config.hl7_charset:
        with naming_key(file, "hl7.charset"):
            codec_of(config.hl7_charset)
    _check_backup(file, config)
    _check_gdt(file, config)
    _check_notify(file, config)
    _check_sharing(file, config)
    _check_titles(file, config.ae_titles)
    _check_classes(file, config.private_classes)
    if (
        len(config.issuer) > 64
        or not config.issuer.isprintable()
        or set(config.issuer) & set("*?\\")
    ):
        raise LocalFault(
            "{file}: dicom.issuer: {issuer!r} is not an Issuer of Patient ID.",
            "It has at most 64 printable characters, without backslash, * and ?.",
        ).format(file=file, issuer=config.issuer)
    for address in config.advertise:
        if is_wildcard(parse_address(address)[0]):
            raise LocalFault(
                "{file}: mesh.advertise: nobody can connect to {address}.",
                "Use the address or name by which the other clinics reach this host.",
            ).format(file=file, address=address)
    _check_archive(config, file)
    _check_copies(file, config)


def _check_range(file: str, field: str, value: float, lowest: float, highest: float) -> None:
    if lowest <= value <= highest:
        return
    remedy = phrase("Use {lowest} to {highest}.", lowest=lowest, highest=highest)
    if highest == inf:
        remedy = phrase("Use at least {lowest}.", lowest=lowest)
    elif getattr(DEFAULTS, field) == inf:
        remedy = phrase(
            "Use {lowest} to {highest}, or inf for no limit.", lowest=lowest, highest=highest
        )
    raise LocalFault("{file}: {key} is {value}.", remedy).format(
        file=file, key=SETTINGS[field].key, value=value
    )


def _check_kind(file: str, setting: Setting, texts: tuple[str, ...]) -> None:
    kind = setting.kind
    key = setting.key
    for text in texts if kind == "networks" else ():
        try:
            ip_network(text, strict=False)
        except ValueError:
            raise LocalFault(
                "{file}: {key}: {text!r} is not an IP address or network.", see_example(key)
            ).format(file=file, key=key, text=text) from None
    if kind == "members" and len(texts) > MAX_MEMBERS:
        raise LocalFault("{file}: {key} has {n} entries.", 'Use ["*"] for all members.').format(
            file=file, key=key, n=len(texts)
        )
    if setting.table == "readers" and len(texts) > (most := limits.MAX_LISTED_READERS):
        raise LocalFault("{file}: {key} has {n} entries.", "Use at most {limit}.").format(
            file=file, key=key, n=len(texts), limit=most
        )
    if key == "readers.blocked" and "*" in texts:
        raise LocalFault(
            '{file}: {key} cannot have "*".', "List the members by name or id."
        ).format(file=file, key=key)
    addresses = texts if kind in ("listen", "address") else ()
    if len(addresses) > limits.MAX_ADDRESSES:
        raise LocalFault("{file}: {key} has {n} addresses.", "Use at most {limit}.").format(
            file=file, key=key, n=len(addresses), limit=limits.MAX_ADDRESSES
        )
    with naming_key(file, key):
        for address in addresses:
            parse_address(address, any_port=kind == "listen")


def _check_archive(config: Config, file: str) -> None:
    if config.default_charset not in CHARSETS:
        near = difflib.get_close_matches(config.default_charset, CHARSETS, n=1, cutoff=0.3)
        remedy = (
            phrase("Did you mean {near}?", near=near[0])
            if near
            else "Use a term of PS3.3 C.12.1.1.2."
        )
        raise LocalFault(
            "{file}: archive.default_charset: {charset!r} is not known.", remedy
        ).format(file=file, charset=config.default_charset)
    if config.images and not (Path(config.images).is_absolute() and config.images.isprintable()):
        raise LocalFault(
            "{file}: archive.images is not an absolute path.", see_example("archive.images")
        ).format(file=file)
    if config.s3:
        try:
            Location.parse(config.s3)
        except LocalFault as fault:
            raise LocalFault("{file}: {cause}", fault.mend).format(
                file=file, cause=fault.what
            ) from None


def _check_web(file: str, config: Config) -> None:
    urls = [("web.public_url", config.web_public_url)] if config.web_public_url else []
    origins = [origin for origin in config.web_cors_origins if origin != "*"]
    for key, text in (*urls, *(("web.cors_origins", origin) for origin in origins)):
        fault = phrase(
            "{file}: {key}: {text!r} is not the address of a web site",
            file=file,
            key=key,
            text=text,
        )
        try:
            url = urlsplit(text)
            named = bool(url.hostname) and (url.port is None or url.port > 0)
        except ValueError:
            raise LocalFault("{fault}.", see_example(key)).format(fault=fault) from None
        rest = url.query or url.fragment or url.username or not text.isprintable() or " " in text
        if url.scheme.lower() not in ("http", "https") or not named or rest:
            raise LocalFault("{fault}.", see_example(key)).format(fault=fault)
        if key == "web.cors_origins" and url.path.strip("/"):
            raise LocalFault("{fault} alone.", "Leave out {path}.").format(
                fault=fault, path=url.path
            )
        if url.path.rstrip("/").endswith("/dicomweb"):
            raise LocalFault(
                "{file}: web.public_url is the address of DICOMweb.",
                "Leave out /dicomweb: it is the address of the page and of DICOMweb.",
            ).format(file=file)


def _check_backup(file: str, config: Config) -> None:
    if config.backup_folder and not Path(config.backup_folder).is_absolute():
        raise LocalFault(
            "{file}: backup.folder is not an absolute path.", see_example("backup.folder")
        ).format(file=file)


def _check_gdt(file: str, config: Config) -> None:
    for key, folder in (
        ("gdt.folder", config.gdt_folder),
        ("gdt.results_folder", config.gdt_results_folder),
    ):
        if folder and ("\0" in folder or not Path(folder).is_absolute()):
            raise LocalFault("{file}: {key} is not an absolute path.", see_example(key)).format(
                file=file, key=key
            )
    for device in config.gdt_devices:
        name, _, modality = device.partition("=")
        with naming_key(file, "gdt.devices"):
            if not re.fullmatch(r"[\w-]{1,32}", name.strip()):
                raise LocalFault(
                    "{text!r} is not a valid short name for a device.", see_example("gdt.devices")
                ).format(text=name)
            if modality:
                read_modality(modality)


def _check_notify(file: str, config: Config) -> None:
    for address in (*config.notify_mail, *filter(None, (config.notify_from,))):
        if not re.fullmatch(r"[^@\s,<>]+@[^@\s,<>]+", address):
            key = "notify.from" if address == config.notify_from else "notify.mail"
            raise LocalFault(
                "{file}: {key}: {address!r} is not a mail address.", see_example(key)
            ).format(file=file, key=key, address=address)
    for key, text, schemes in (
        ("notify.smtp", config.notify_smtp, ("smtp", "smtps")),
        ("notify.webhook", config.notify_webhook or "http://localhost", ("http", "https")),
    ):
        try:
            url = mail_server(text) if key == "notify.smtp" else urlsplit(text)
            usable = url.scheme in schemes and bool(url.hostname) and url.port != 0
        except ValueError:
            usable = False
        if not usable:  # the value is not repeated, as it may have a password
            hint = "In a password, write / as %2F, # as %23 and ? as %3F." if "@" in text else ""
            raise LocalFault(
                "{file}: {key} is not a usable address.", joined(see_example(key), hint)
            ).format(file=file, key=key)
    for key, path in {"notify.ca": config.notify_ca, "archive.ca": config.ca}.items():
        if path and not Path(path).is_absolute():
            raise LocalFault("{file}: {key} is not an absolute path.", see_example(key)).format(
                file=file, key=key
            )


def _check_sharing(file: str, config: Config) -> None:
    if config.sharing_meeting_place:
        url = urlsplit(config.sharing_meeting_place)
        local = url.hostname is not None and is_loopback(url.hostname)
        if url.scheme != "https" and not (url.scheme == "http" and local):
            raise LocalFault(
                "{file}: sharing.meeting_place is not an https address.",
                "Browsers open links only there. {example}",
            ).format(file=file, example=see_example("sharing.meeting_place"))
        if not url.hostname or url.query or url.fragment or url.username:
            raise LocalFault(
                "{file}: sharing.meeting_place is not the address of a web site.",
                see_example("sharing.meeting_place"),
            ).format(file=file)
        if len(config.sharing_meeting_place) > limits.MAX_WEB_ADDRESS_CHARACTERS:
            raise LocalFault(
                "{file}: sharing.meeting_place is too long.", "Use a shorter name."
            ).format(file=file)
    for server in config.sharing_turn:
        if not re.fullmatch(r"(stun|turn)s?:[^\s/@]+(\?transport=(udp|tcp))?", server):
            raise LocalFault(
                "{file}: sharing.turn: {server!r} is not a STUN or TURN server.",
                see_example("sharing.turn"),
            ).format(file=file, server=server)
        if server.startswith("turn") and not config.sharing_turn_secret:
            raise LocalFault(
                "{file}: sharing.turn: {server!r} needs sharing.turn_secret.",
                see_example("sharing.turn_secret"),
            ).format(file=file, server=server)


def _check_titles(file: str, titles: tuple[str, ...]) -> None:
    if not 1 <= len(titles) <= TITLES:
        raise LocalFault("{file}: dicom.ae_titles has {n} titles.", "Use 1 to {titles}.").format(
            file=file, n=len(titles), titles=TITLES
        )
    for title in titles:
        if not is_ae_title(title):
            raise LocalFault(
                "{file}: dicom.ae_titles: {title!r} is not an AE title.", AE_TITLE_RULE
            ).format(file=file, title=title)


def _check_classes(file: str, classes: tuple[str, ...]) -> None:
    if len(classes) > PRIVATE_CLASSES:
        raise LocalFault(
            "{file}: dicom.private_classes has {n} entries.", "Use at most {classes}."
        ).format(file=file, n=len(classes), classes=PRIVATE_CLASSES)
    for uid in classes:
        if not re.fullmatch(r"[0-9]+(\.[0-9]+)+", uid) or len(uid) > 64:
            raise LocalFault(
                "{file}: dicom.private_classes: {uid!r} is not a UID.",
                see_example("dicom.private_classes"),
            ).format(file=file, uid=uid)


def _check_copies(file: str, config: Config) -> None:
    module, _, name = config.copies_policy.partition(":")
    is_class = all(map(str.isidentifier, (*module.split("."), name))) and not module.endswith(".py")
    if config.copies_policy and not is_class:
        raise LocalFault(
            "{file}: copies.policy must be module:Class, without a folder or .py.",
            see_example("copies.policy"),
        ).format(file=file)
    if not 1 <= config.commit_copies <= max(1, config.copies_least):
        raise LocalFault(
            "{file}: dicom.commit_copies is {copies}, but copies.least is {least}.",
            "Use 1, or at most as many as copies.least, so that the copies are made.",
        ).format(file=file, copies=config.commit_copies, least=config.copies_least)
    if config.copies_most < config.copies_least:
        raise LocalFault(
            "{file}: copies.most is {most}, and copies.least is {least}.",
            "Raise copies.most, or lower copies.least.",
        ).format(file=file, most=config.copies_most, least=config.copies_least)
