"""Delivers one message by mail or to a webhook. Calls block, and raise unless it is accepted.

The formats follow the services' documentation. Teams accepts a request before its workflow runs. A
token of ntfy is written `https://:TOKEN@host/topic`.
"""

import smtplib
import socket
import ssl
import urllib.request
from base64 import b64encode
from collections.abc import Iterable, Mapping, Sequence
from contextlib import closing, suppress
from email.message import EmailMessage
from email.utils import localtime, make_msgid
from html import escape
from http.client import HTTPException
from textwrap import shorten
from urllib.error import HTTPError, URLError
from urllib.parse import SplitResult, unquote, urlsplit

import msgspec

from meshpacs import __version__
from meshpacs.common.addresses import is_loopback
from meshpacs.common.authorities import client_context
from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.common.phrases import phrase
from meshpacs.common.problems import Health, Problem
from meshpacs.node.core.config import Config, WebhookFormat, mail_server

SEND_S = 30.0
"""Seconds that a mail server or webhook has to answer."""

SMTP_PORTS = {"smtp": 587, "smtps": 465}

REFUSALS: dict[type[Exception], str] = {
    smtplib.SMTPHeloError: "the greeting is refused: {reason}",
    smtplib.SMTPAuthenticationError: "the login is refused: {reason}",
    smtplib.SMTPSenderRefused: "the sender is refused: {reason}",
}

REASON_CHARACTERS = 200
"""Maximum characters of a server's reason that are repeated."""

FORMATS: dict[str, WebhookFormat] = {
    "hooks.slack.com": "slack", "discord.com": "discord", "discordapp.com": "discord",
    "logic.azure.com": "teams", "api.powerplatform.com": "teams", "ntfy.sh": "ntfy",
}  # fmt: skip
"""The webhook format for each domain and its subdomains."""

TEXT_BYTES = {"discord": 2000, "ntfy": 4000, "teams": 8000}
"""Maximum bytes of a text by service. Longer ones are refused, or become attachments."""

SUMMARY_CHARACTERS = 80
"""Characters of the first problem in the subject of a mail."""

TEST_ALERT = Problem(Health.FINE, "This is a test.", "Do nothing.")


class PartlyDelivered(Unavailable):
    """Some recipients have received the mail, so it must not be sent again."""


class NotPosted(Unavailable):
    """A webhook has not received the request."""


def _lines(new: Sequence[Problem], over: Sequence[Problem], between: str) -> list[str]:
    lines = [f"{problem.what}{between}{problem.mend}".strip() for problem in new]
    return lines + [f"Resolved: {problem.what}" for problem in over]


def _subject(config: Config, new: Sequence[Problem], over: Sequence[Problem]) -> str:
    if tuple(new) == (TEST_ALERT,):
        return f"meshpacs at {config.name}: test"
    return f"meshpacs at {config.name}: " + (
        f"{len(new)} to do" if new else f"{len(over)} resolved"
    )


def _tls(config: Config) -> ssl.SSLContext:
    try:
        return client_context(config.notify_ca, "notify.ca")
    except LocalFault as fault:
        raise Unavailable(fault.what, fault.mend) from fault


def _reason(code: int, words: bytes | str, secrets: Iterable[str | None]) -> str:
    """A server's response as one line, without any secrets that it echoes."""
    text = words.decode(errors="replace") if isinstance(words, bytes) else words
    for secret in filter(None, secrets):
        text = text.replace(secret, "***").replace(unquote(secret), "***")
    text = " ".join("".join(c if c.isprintable() else " " for c in text).split())
    return f"{code} {text[:REASON_CHARACTERS]}".rstrip(" .")


def _cause(error: object) -> str:
    """Why a connection has failed."""
    causes: tuple[tuple[type[Exception], str], ...] = (
        (ssl.SSLCertVerificationError, "its certificate is not trusted"),
        (ssl.SSLError, "no TLS on that port"),
        (socket.gaierror, "the name cannot be resolved"),
        (ConnectionRefusedError, "Connection refused"),
        (TimeoutError, "no answer"),
    )
    return next((text for kind, text in causes if isinstance(error, kind)), type(error).__name__)


# ---------------------------------------------------------------- mail


def send_mail(config: Config, new: Sequence[Problem], over: Sequence[Problem]) -> None:
    """Send an alert to `notify.mail`.

    Raises:
        PartlyDelivered: some recipients are refused.
        Unavailable: nobody has got it.
    """
    message = EmailMessage()
    first = "".join(problem.what for problem in (*new, *over)[:1] if problem != TEST_ALERT)
    summary = first and f": {shorten(first, SUMMARY_CHARACTERS, placeholder=' ...')}"
    message["Subject"] = _subject(config, new, over) + summary
    message["From"] = sender = config.notify_from or config.notify_mail[0]
    message["To"] = ", ".join(config.notify_mail)
    message["Date"] = localtime()
    message["Message-ID"] = make_msgid(domain=sender.partition("@")[2])
    message.set_content("\n\n".join(_lines(new, over, "\n")) + "\n")
    server = mail_server(config.notify_smtp)
    host = server.hostname or ""
    port = server.port or SMTP_PORTS[server.scheme]
    tls = _tls(config)
    if is_loopback(host):  # no network in between; a fresh Postfix is self-signed
        tls.check_hostname = False
        tls.verify_mode = ssl.CERT_NONE
    try:
        with closing(
            smtplib.SMTP_SSL(host, port, timeout=SEND_S, context=tls)
            if server.scheme == "smtps"
            else smtplib.SMTP(host, port, timeout=SEND_S)
        ) as smtp:
            _greet(smtp)
            if server.scheme == "smtp" and smtp.has_extn("starttls"):
                smtp.starttls(context=tls)
                _greet(smtp)
            elif server.scheme == "smtp" and server.username and not is_loopback(host):
                raise Unavailable(
                    "The mail server {host}:{port} offers no encryption, so the password was not "
                    "sent.",
                    "Use smtps:// in notify.smtp, or a mail server that supports STARTTLS.",
                ).format(host=host, port=port)
            if server.username:
                _log_in(smtp, server)
            refused = smtp.send_message(message)
            with suppress(OSError):  # the mail is accepted
                smtp.quit()
    except (OSError, ValueError) as error:  # ValueError: e.g. an address with umlauts
        raise Unavailable(
            "The mail server {host}:{port} has not accepted the mail: {cause}.",
            "Check notify.smtp in config.toml, and try `meshpacs notify`.",
        ).format(host=host, port=port, cause=_mail_cause(error, server)) from error
    if refused:
        raise PartlyDelivered(
            "The mail server has refused some recipients: {recipients}.",
            "The others have received the mail. Check the addresses.",
        ).format(recipients=_recipients(refused, server))


def _greet(smtp: smtplib.SMTP) -> None:
    """Greet with the host's full name, or else with the socket's address (RFC 5321, 4.1.4).

    smtplib would take the address of the host's short name, which on Debian is a loopback address.
    Google's relay refuses that.
    """
    if smtp.sock and smtp.local_hostname.startswith(("[", "localhost")):
        address = smtp.sock.getsockname()[0].partition("%")[0]
        smtp.local_hostname = f"[IPv6:{address}]" if ":" in address else f"[{address}]"
    code, words = smtp.ehlo()
    if code >= 500:  # a server without extensions
        with suppress(smtplib.SMTPServerDisconnected):
            code, words = smtp.helo()
    if code != 250:
        raise smtplib.SMTPHeloError(code, words)


def _encoded_login(server: SplitResult) -> tuple[str, str, str]:
    """The user and the password for AUTH LOGIN, and both for AUTH PLAIN (RFC 4616)."""

    def encoded(text: str) -> str:
        return b64encode(unquote(text).encode()).decode()

    user, password = server.username or "", server.password or ""
    return encoded(user), encoded(password), encoded(f"\0{user}\0{password}")


def _log_in(smtp: smtplib.SMTP, server: SplitResult) -> None:
    """Log in once, in UTF-8. smtplib has only ASCII, and repeats a refused login in other ways."""
    user, password, both = _encoded_login(server)
    offered = smtp.esmtp_features.get("auth", "").upper().split()
    if "PLAIN" in offered:
        code, words = smtp.docmd("AUTH", f"PLAIN {both}")
    elif "CRAM-MD5" in offered and "LOGIN" not in offered:
        code, words = smtp.login(unquote(server.username or ""), unquote(server.password or ""))
    elif offered:
        code, words = smtp.docmd("AUTH", "LOGIN")
        for answer in (user, password):
            if code == 334:
                code, words = smtp.docmd(answer)
    else:
        raise Unavailable(
            "The mail server offers no login on this port.",
            "Use its port for submission, usually 587 or 465, or give no user.",
        )
    if code not in (235, 503):  # 503: logged in already
        # Gmail wants an app password with 534 5.7.9; Microsoft 365 refuses all with 535 5.7.139.
        raise smtplib.SMTPAuthenticationError(code, words)


def _mail_reason(code: int, words: bytes | str, server: SplitResult) -> str:
    _, password, both = _encoded_login(server)
    return _reason(code, words, (both.rstrip("="), password.rstrip("="), server.password))


def _mail_cause(error: Exception, server: SplitResult) -> str:
    match error:
        case smtplib.SMTPServerDisconnected():
            is_silent = isinstance(error.__context__, TimeoutError)
            return (
                _cause(error.__context__) if is_silent else phrase("it has closed the connection")
            )
        case smtplib.SMTPRecipientsRefused():
            return phrase(
                "the recipients are refused: {recipients}",
                recipients=_recipients(error.recipients, server),
            )
        case smtplib.SMTPResponseException():
            reason = _mail_reason(error.smtp_code, error.smtp_error, server)
            return phrase(REFUSALS.get(type(error), "{reason}"), reason=reason)
        case _:
            return _cause(error)


def _recipients(refused: Mapping[str, tuple[int, bytes]], server: SplitResult) -> str:
    return ", ".join(f"{to} ({_mail_reason(*why, server)})" for to, why in refused.items())


# ---------------------------------------------------------------- webhooks


class _NoRedirects(urllib.request.HTTPRedirectHandler):
    """Refuses redirects: urllib would follow with a GET, which succeeds and delivers nothing."""

    def redirect_request(self, *_: object, **__: object) -> None:
        return None


def webhook_format(config: Config) -> WebhookFormat:
    """The configured webhook format, or else the format of the service that the address names."""
    if config.notify_format != "auto":
        return config.notify_format
    url = urlsplit(config.notify_webhook)
    if url.path.endswith("/slack"):  # Discord's address for Slack's format
        return "slack"
    return next(
        (f for name, f in FORMATS.items() if f".{url.hostname}".endswith(f".{name}")), "json"
    )


def _body(config: Config, new: Sequence[Problem], over: Sequence[Problem]) -> tuple[bytes, str]:
    """The body of a request, and its media type."""
    form = webhook_format(config)
    text = "\n".join([_subject(config, new, over), *_lines(new, over, " ")])
    if (most := TEXT_BYTES.get(form)) and len(text.encode()) > most:
        command = "health --all" if config.notify_all_clinics else "health"
        rest = f"…\n`meshpacs {command}` lists all problems."
        text = text.encode()[: most - len(rest.encode())].decode(errors="ignore") + rest
    if form == "ntfy":
        return text.encode(), "text/plain; charset=utf-8"
    body: dict[str, object] = {
        "node": config.name,
        "text": escape(text, quote=False) if form == "slack" else text,
        "troubles": [{"what": t.what, "mend": t.mend, "level": t.level.name} for t in new],
        "over": [problem.what for problem in over],
    }
    if form == "discord":
        body = {"content": text, "allowed_mentions": {"parse": []}}
    elif form == "teams":
        blocks = [{"type": "TextBlock", "text": line, "wrap": True} for line in text.splitlines()]
        card = {"type": "AdaptiveCard", "version": "1.2", "body": blocks}
        attachment = {"contentType": "application/vnd.microsoft.card.adaptive", "content": card}
        body |= {"type": "message", "attachments": [attachment]}
    return msgspec.json.encode(body), "application/json"


def post_webhook(config: Config, new: Sequence[Problem], over: Sequence[Problem]) -> None:
    """Post an alert to `notify.webhook`.

    Raises:
        Unavailable: the answer is no success.
    """
    url = urlsplit(config.notify_webhook)
    body, media_type = _body(config, new, over)
    address = url
    if webhook_format(config) == "discord":  # else it answers before it has the message
        address = url._replace(query=f"{url.query}&wait=true".lstrip("&"))
    try:
        _post(config, address, body, {"Content-Type": media_type})
    except (OSError, HTTPException, ValueError) as error:  # ValueError: an address with umlauts
        what = phrase(
            "The webhook cannot be reached: {why}.",
            why=_cause(getattr(error, "reason", None) or error),
        )
        if isinstance(error, HTTPError):
            secrets = url.password, _login(url), url.query, url.path.rstrip("/").rpartition("/")[2]
            why = _reason(error.code, _words(error), secrets)
            what = phrase("The webhook has refused: {why}.", why=why)
        raise Unavailable(
            what, "Check notify.webhook in config.toml, and try `meshpacs notify`."
        ) from error


def post_event(config: Config, address: str, body: bytes, headers: Mapping[str, str]) -> None:
    """Post JSON about a study.

    Raises:
        NotPosted: there is no connection.
        Unavailable: the answer is no success. Its text is left out, as it may name the patient.
    """
    url = urlsplit(address)
    headers = {"Content-Type": "application/json", **headers}
    try:
        _post(config, url, body, headers, is_direct=url.scheme == "http")  # a proxy could read it
    except HTTPError as answer:
        answer.close()
        raise Unavailable("The webhook has refused: {why}.").format(why=answer.code) from None
    except URLError as error:
        why = _cause(error.reason)
        raise NotPosted("The webhook cannot be reached: {why}.").format(why=why) from None
    except (OSError, HTTPException, ValueError) as error:
        why = _cause(error)
        raise Unavailable("The webhook cannot be reached: {why}.").format(why=why) from None


def _login(url: SplitResult) -> str:
    return b64encode(unquote(f"{url.username}:{url.password or ''}").encode()).decode()


def _post(
    config: Config,
    url: SplitResult,
    body: bytes,
    headers: Mapping[str, str],
    *,
    is_direct: bool = False,
) -> None:
    # Discord's firewall refuses Python's own User-Agent.
    sent = {**headers, "User-Agent": f"meshpacs/{__version__}"}
    if url.username is not None:
        sent["Authorization"] = f"Basic {_login(url)}"
    address = url._replace(netloc=url.netloc.rpartition("@")[2])
    tls = _tls(config) if url.scheme == "https" else None
    proxies = urllib.request.ProxyHandler(
        {} if is_direct or is_loopback(url.hostname or "") else None
    )
    opener = urllib.request.build_opener(
        _NoRedirects, proxies, urllib.request.HTTPSHandler(context=tls)
    )
    request = urllib.request.Request(address.geturl(), body, sent)  # noqa: S310 - only http(s) can be set
    opener.open(request, timeout=SEND_S).close()


def _words(answer: HTTPError) -> bytes | str:
    """The reason in an error response."""
    with answer, suppress(OSError, HTTPException):
        if answer.code < 400:
            return "a redirect, which is not followed"
        if answer.headers.get_content_type() != "text/html":
            return answer.read(4096) or answer.reason
    return answer.reason
