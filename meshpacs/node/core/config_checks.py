"""Checks the values of a configuration beyond their types: ranges, addresses and names."""

import difflib
import re
from ipaddress import ip_network
from math import inf
from pathlib import Path
from urllib.parse import urlsplit

from meshpacs.archive.s3.location import Location
from meshpacs.common.addresses import (
    AE_TITLE_RULE,
    is_ae_title,
    is_loopback,
    is_wildcard,
    parse_address,
)
from meshpacs.common.errors import LocalFault
from meshpacs.common.limits import (
    MAX_ADDRESSES,
    MAX_LINKS,
    MAX_MEMBERS,
    MAX_NAME_CHARACTERS,
    MAX_PREFETCH_DAYS,
    MAX_PREFETCH_PRIORS,
    MAX_WEB_ADDRESS_CHARACTERS,
)
from meshpacs.common.phrases import phrase
from meshpacs.mesh.replication.speed_limits import read_limits
from meshpacs.node.core.config import (
    KEEP_FREE_LEAST_MIB,
    MAX_SPACE_GIB,
    PRIVATE_CLASSES,
    TITLES,
    WEEKDAYS,
    Config,
    mail_server,
    see_example,
)

_ISO_IR = (6, 13, 100, 101, 109, 110, 126, 127, 138, 144, 148, 166, 192, 203)
CHARSETS = (*(f"ISO_IR {number}" for number in _ISO_IR), "GB18030", "GBK")
"""Character sets that can be the default: PS3.3 tables C.12-2 and C.12-5."""


def check_config(config: Config, file: str) -> None:
    """Check the values; errors mention `file`.

    Raises:
        LocalFault: a value is invalid.
    """
    if (
        not config.name.strip()
        or len(config.name) > MAX_NAME_CHARACTERS
        or not config.name.isprintable()
    ):
        raise LocalFault(
            "{file}: name must be 1 to {limit} printable characters.",
            "The other clinics see it. No-break spaces do not count as printable.",
        ).format(file=file, limit=MAX_NAME_CHARACTERS)
    if not config.mesh_listen:
        raise LocalFault("{file}: mesh.listen is empty.", see_example("mesh.listen")).format(
            file=file
        )
    _check_addresses(file, "mesh.listen", config.mesh_listen, any_port=True)
    _check_addresses(file, "mesh.advertise", config.advertise, any_port=False)
    _check_addresses(file, "http.listen", (config.http_listen,), any_port=True)
    if config.web_listen:
        _check_addresses(file, "web.listen", (config.web_listen,), any_port=True)
    if config.access_syslog:
        _check_addresses(file, "access.syslog", (config.access_syslog,), any_port=False)
    _check_web(file, config)
    _check_backup(file, config)
    _check_notify(file, config)
    _check_sharing(file, config)
    _check_addresses(file, "dicom.listen", config.dicom_listen, any_port=True)
    _check_addresses(file, "dicom.tls_listen", config.dicom_tls_listen, any_port=True)
    _check_titles(file, config.ae_titles)
    _check_classes(file, config.private_classes)
    if not config.worklist.strip():
        raise LocalFault("{file}: dicom.worklist is empty.", see_example("dicom.worklist")).format(
            file=file
        )
    if len(config.issuer) > 64 or not config.issuer.isprintable() or set(config.issuer) & {*"*?\\"}:
        raise LocalFault(
            "{file}: dicom.issuer: {issuer!r} is not an Issuer of Patient ID.",
            "It has at most 64 printable characters, without backslash, * and ?.",
        ).format(file=file, issuer=config.issuer)
    for key, members in (
        ("dicom.shared_for", config.shared_for),
        ("access.share", config.access_share),
        ("research.count_for", config.research_count_for),
    ):
        if len(members) > MAX_MEMBERS:
            raise LocalFault("{file}: {key} has {n} entries.", 'Use ["*"] for all members.').format(
                file=file, key=key, n=len(members)
            )
    for address in config.advertise:
        if is_wildcard(parse_address(address)[0]):
            raise LocalFault(
                "{file}: mesh.advertise: nobody can connect to {address}.",
                "Use the address or name by which the other clinics reach this host.",
            ).format(file=file, address=address)
    _check_archive(config, file)
    for key, value, largest in (
        ("copies.least", config.copies_least, MAX_MEMBERS),
        ("copies.most", config.copies_most, MAX_MEMBERS),
        ("copies.space_gib", config.copies_space_gib, MAX_SPACE_GIB),
        ("prefetch.days", config.prefetch_days, MAX_PREFETCH_DAYS),
        ("relay.connections", config.relay_connections, MAX_LINKS),
        ("archive.s3_cache_gib", config.s3_cache_gib, MAX_SPACE_GIB),
        ("archive.check_days", config.check_days, 3650),
        ("retention.years", config.retention_years, 200),
        ("retention.birthday", config.retention_birthday, 200),
        ("relay.day_gib", config.relay_day_gib, MAX_SPACE_GIB),
    ):
        if not 0 <= value <= largest:
            raise LocalFault("{file}: {key} is {value}.", "Use 0 to {largest}.").format(
                file=file, key=key, value=value, largest=largest
            )
    if not 1 <= config.prefetch_priors <= MAX_PREFETCH_PRIORS:
        raise LocalFault("{file}: prefetch.priors is {priors}.", "Use 1 to {limit}.").format(
            file=file, priors=config.prefetch_priors, limit=MAX_PREFETCH_PRIORS
        )
    if not (0 <= config.copies_cache_gib <= MAX_SPACE_GIB or config.copies_cache_gib == inf):
        raise LocalFault(
            "{file}: copies.cache_gib is {gib:g}.", "Use 0 to {limit}, or inf for no limit."
        ).format(file=file, gib=config.copies_cache_gib, limit=MAX_SPACE_GIB)
    for key, limits in (
        ("copies.limits", config.copies_limits),
        ("relay.limits", config.relay_limits),
    ):
        try:
            read_limits(limits)
        except LocalFault as error:
            raise LocalFault("{file}: {key}: {cause}", error.mend).format(
                file=file, key=key, cause=error.what
            ) from error
    _check_copies(file, config)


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
    if config.keep_free_mib < KEEP_FREE_LEAST_MIB:
        raise LocalFault(
            "{file}: archive.keep_free_mib is {mib}.",
            "Use at least {other}: the index itself needs space.",
        ).format(file=file, mib=config.keep_free_mib, other=KEEP_FREE_LEAST_MIB)


def _check_addresses(file: str, key: str, addresses: tuple[str, ...], *, any_port: bool) -> None:
    if len(addresses) > MAX_ADDRESSES:
        raise LocalFault("{file}: {key} has {n} addresses.", "Use at most {limit}.").format(
            file=file, key=key, n=len(addresses), limit=MAX_ADDRESSES
        )
    for address in addresses:
        try:
            parse_address(address, any_port=any_port)
        except LocalFault as error:
            raise LocalFault("{file}: {key}: {cause}", error.mend).format(
                file=file, key=key, cause=error.what
            ) from error


def _check_web(file: str, config: Config) -> None:
    for proxy in config.web_trusted_proxies:
        try:
            ip_network(proxy, strict=False)
        except ValueError:
            raise LocalFault(
                "{file}: web.trusted_proxies: {proxy!r} is no IP address or network.",
                see_example("web.trusted_proxies"),
            ).format(file=file, proxy=proxy) from None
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
    for day in config.backup_days:
        if day not in WEEKDAYS:
            raise LocalFault(
                "{file}: backup.days: {day!r} is not a day.", "Use {weekdays}."
            ).format(file=file, day=day, weekdays=", ".join(WEEKDAYS))
    if not re.fullmatch(r"([01]?[0-9]|2[0-3]):[0-5][0-9]", config.backup_time):
        raise LocalFault(
            "{file}: backup.time: {time!r} is not a time of day.", see_example("backup.time")
        ).format(file=file, time=config.backup_time)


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
            hint = " In a password, write / as %2F, # as %23 and ? as %3F." * ("@" in text)
            raise LocalFault(
                "{file}: {key} is not a usable address.", see_example(key) + hint
            ).format(file=file, key=key)
    if config.notify_ca and not Path(config.notify_ca).is_absolute():
        raise LocalFault(
            "{file}: notify.ca is not an absolute path.", see_example("notify.ca")
        ).format(file=file)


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
        if len(config.sharing_meeting_place) > MAX_WEB_ADDRESS_CHARACTERS:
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
    if len(config.copies_members) > MAX_MEMBERS:
        raise LocalFault(
            "{file}: copies.members has {n} entries.", 'Use ["*"] for all members.'
        ).format(file=file, n=len(config.copies_members))
