"""Alerts at mail servers and webhooks on loopback."""

import json
import re
import smtplib
import socketserver
import ssl
import threading
from base64 import b64encode
from contextlib import contextmanager, suppress
from email import message_from_bytes
from http.server import BaseHTTPRequestHandler

import pytest

from meshpacs.common.errors import Unavailable
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import replace
from meshpacs.node.core.config import Config, mail_server
from meshpacs.operation.health import channels
from meshpacs.operation.health.channels import (
    PartlyDelivered,
    post_webhook,
    send_mail,
    webhook_format,
)
from tests.dicom.tls_files import make_tls_files

NEW = (Problem(Health.BROKEN, "The disk is full.", "Make room."),)
OVER = (Problem(Health.DEGRADED, "<!channel> cannot be reached."),)
TEXT = (
    "meshpacs at Süd: 1 to do\nThe disk is full. Make room.\n"
    "Resolved: <!channel> cannot be reached."
)


@contextmanager
def serving(handler):
    with socketserver.TCPServer(("127.0.0.1", 0), handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield f"127.0.0.1:{server.server_address[1]}"
        finally:
            server.shutdown()
            thread.join()


def posted(form="auto", *, new=NEW, answer=(200, b"ok"), login=""):
    """Path, headers and body of the only request."""
    requests = []

    class Webhook(BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers["Content-Length"]))
            requests.append((self.path, self.headers, body))
            if answer is None:
                self.wfile.write(b"no HTTP\r\n")
                return
            self.send_response_only(answer[0])
            self.send_header("Location", "/sign-in")
            self.end_headers()
            self.wfile.write(answer[1])

    with serving(Webhook) as place:
        address = f"http://{login}{place}/hooks/s3cret"
        post_webhook(Config("Süd", notify_webhook=address, notify_format=form), new, OVER)
    (request,) = requests
    return request


def test_the_usual_body_names_the_clinic_and_has_new_and_ended_problems():
    assert json.loads(posted()[2]) == {
        "node": "Süd",
        "text": TEXT,
        "troubles": [{"what": "The disk is full.", "mend": "Make room.", "level": "BROKEN"}],
        "over": ["<!channel> cannot be reached."],
    }


def test_each_chat_gets_the_text_where_it_looks_for_it():
    assert "&lt;!channel&gt;" in json.loads(posted("slack")[2])["text"]
    assert posted("ntfy")[2].decode() == TEXT
    path, _, body = posted("discord")
    assert path.endswith("?wait=true")
    assert json.loads(body) == {"content": TEXT, "allowed_mentions": {"parse": []}}
    (card,) = json.loads(posted("teams")[2])["attachments"]
    assert [block["text"] for block in card["content"]["body"]] == TEXT.splitlines()


def test_a_text_that_discord_would_refuse_is_shortened():
    text = json.loads(posted("discord", new=NEW * 200)[2])["content"]
    assert len(text) <= 2000
    assert text.endswith("lists all problems.")


@pytest.mark.parametrize(
    ("address", "form"),
    [
        ("https://hooks.slack.com/services/a", "slack"),
        ("https://discord.com/api/webhooks/1/a", "discord"),
        ("https://discord.com/api/webhooks/1/a/slack", "slack"),
        ("https://prod-1.westeurope.logic.azure.com:443/workflows/a", "teams"),
        ("https://ntfy.sh/a", "ntfy"),
        ("https://notdiscord.com/a", "json"),
    ],
)
def test_the_address_chooses_the_format(address, form):
    assert webhook_format(Config("Süd", notify_webhook=address)) == form


def test_a_login_in_the_address_becomes_a_header():
    _, headers, _ = posted(login="eva:a%2Fb@")
    assert headers["Authorization"] == f"Basic {b64encode(b'eva:a/b').decode()}"


@pytest.mark.parametrize(
    ("answer", "why"),
    [
        ((302, b""), "302 a redirect"),
        ((404, b"no channel\nfor /hooks/s3cret"), r"404 no channel for /hooks/\*\*\*\.$"),
        (None, "BadStatusLine"),
    ],
)
def test_only_a_success_counts_and_the_servers_reason_is_given(answer, why):
    with pytest.raises(Unavailable) as refused:
        posted(answer=answer)
    assert re.search(why, refused.value.what)


@pytest.fixture(scope="module")
def tls(tmp_path_factory):
    return make_tls_files(tmp_path_factory.mktemp("tls"))


@pytest.fixture
def mail(tls):
    """The settings for a server with STARTTLS and an unknown authority, and the mails it takes."""
    context, mails = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), []
    context.load_cert_chain(tls.home.dicom_tls / "node.pem", tls.home.dicom_tls / "node.key")

    class Server(socketserver.BaseRequestHandler):
        def handle(self):
            self.request.sendall(b"220 mail\r\n")
            self.talk(self.request)

        def talk(self, peer):
            with peer.makefile("rb") as lines:
                for line in lines:
                    verb, answer = line[:4].upper(), b"250 ok"
                    if verb == b"STAR":
                        peer.sendall(b"220 go on\r\n")
                        with suppress(OSError), context.wrap_socket(peer, True) as secured:
                            self.talk(secured)
                        return
                    if verb == b"DATA":
                        peer.sendall(b"354 go on\r\n")
                        mails.append(message_from_bytes(b"".join(iter(lines.readline, b".\r\n"))))
                    elif verb == b"RCPT" and b"nobody" in line:
                        answer = b"550 no such user"
                    answers = {b"EHLO": b"250-mail\r\n250 STARTTLS", b"QUIT": b"221 bye"}
                    peer.sendall(answers.get(verb, answer) + b"\r\n")

    with serving(Server) as place:
        yield Config("Nord", notify_mail=("eva@example.org",), notify_smtp=f"smtp://{place}"), mails


@pytest.mark.expensive
def test_a_mail_server_on_this_host_needs_no_trusted_certificate(mail):
    config, mails = mail
    send_mail(config, NEW, ())
    send_mail(config, (), NEW)
    subjects = [f"meshpacs at Nord: 1 {end}: The disk is full." for end in ("to do", "resolved")]
    assert [each["Subject"] for each in mails] == subjects
    assert mails[0].get_payload() == "The disk is full.\r\nMake room.\r\n"


def test_any_other_mail_server_needs_one_which_a_setting_can_name(mail, tls, monkeypatch):
    config, mails = mail
    monkeypatch.setattr(channels, "is_loopback", lambda _: False)
    with pytest.raises(Unavailable, match="not trusted"):
        send_mail(config, NEW, ())
    send_mail(replace(config, notify_ca=str(tls.authority)), NEW, ())
    assert len(mails) == 1


@pytest.mark.parametrize("others", [(), ("eva@example.org",)])
def test_a_refused_recipient_is_named_with_the_reason(mail, others):
    config, mails = mail
    with pytest.raises(Unavailable, match=r"nobody@example.org \(550 no such user\)") as refused:
        send_mail(replace(config, notify_mail=("nobody@example.org", *others)), NEW, ())
    assert isinstance(refused.value, PartlyDelivered) == bool(others) == bool(mails)


@pytest.mark.parametrize("password", ["12/ss", "a#b?c", "a@b[:", "a%2Fb"])
def test_a_mail_password_may_have_the_signs_of_an_address(password):
    server = mail_server(f"smtp://eva@example.org:{password}@mail.example.org:25")
    assert (server.hostname, server.port) == ("mail.example.org", 25)
    assert channels.unquote(server.password) == password.replace("%2F", "/")


def talk(answers, login=""):
    """Send a mail to a server that answers by a line's beginning; returns the lines and error."""
    heard = []

    class Server(socketserver.StreamRequestHandler):
        def handle(self):
            self.wfile.write(b"220 mail\r\n")
            for line in self.rfile:
                heard.append(said := line.decode().strip())
                found = (text for start, text in answers.items() if said.startswith(start))
                answer = next(found, "250 ok")
                if said == "data":
                    self.wfile.write(b"354 go on\r\n")
                    list(iter(self.rfile.readline, b".\r\n"))
                self.wfile.write(f"{answer.format(said)}\r\n".encode())

    with serving(Server) as place:
        config = Config("N", notify_mail=("eva@example.org",), notify_smtp=f"smtp://{login}{place}")
        try:
            send_mail(config, NEW, ())
        except Unavailable as fault:
            return heard, fault.what
    return heard, ""


def encoded(text):
    return b64encode(text.encode()).decode()


PLAIN = {"ehlo": "250-mail\r\n250 AUTH PLAIN LOGIN"}
LOGIN = {"ehlo": "250-mail\r\n250 AUTH LOGIN XOAUTH2", "AUTH LOGIN": "334", encoded("eva"): "334"}
LOGINS = [(PLAIN, "AUTH PLAIN " + encoded("\0eva\0grün")), (LOGIN, encoded("grün"))]


@pytest.mark.parametrize(("answers", "secret"), LOGINS)
def test_a_login_is_sent_as_utf_8(answers, secret):
    heard, error = talk(answers | {secret: "235 welcome"}, "eva:grün@")
    assert (secret in heard, "data" in heard, error) == (True, True, "")


@pytest.mark.parametrize(("answers", "secret"), LOGINS)
def test_a_refused_login_is_tried_once_and_has_the_reason_without_the_password(answers, secret):
    heard, error = talk(answers | {secret: "535 5.7.139 switched off: grün, {}"}, "eva:grün@")
    assert sum(line.startswith("AUTH") for line in heard) == 1
    assert re.search(
        r"login is refused: 535 5.7.139 switched off: \*+, (AUTH PLAIN )?\*+=*.$", error
    )


def test_no_password_leaves_unencrypted(monkeypatch):
    monkeypatch.setattr(channels, "is_loopback", lambda _: False)
    heard, error = talk(PLAIN, "eva:grün@")
    assert "no encryption" in error
    assert len(heard) == 1


@pytest.mark.parametrize(
    ("name", "greeting"),
    [("pacs", "[127.0.0.1]"), ("localhost.localdomain", "[127.0.0.1]"), ("a.example", "a.example")],
)
def test_the_greeting_has_the_full_name_or_the_sockets_address(monkeypatch, name, greeting):
    monkeypatch.setattr(smtplib.socket, "getfqdn", lambda: name)
    monkeypatch.setattr(smtplib.socket, "gethostbyname", lambda _: "127.0.1.1")
    heard, error = talk({"ehlo": "421 not you"})
    assert heard == [f"ehlo {greeting}"]
    assert error.endswith("the greeting is refused: 421 not you.")


def test_a_server_without_extensions_gets_the_mail_but_no_login():
    assert talk({"ehlo": "502 unknown"})[1] == ""
    assert "offers no login" in talk({"ehlo": "502 unknown"}, "eva:grün@")[1]
