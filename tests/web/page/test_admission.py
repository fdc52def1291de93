"""The second factor, with pyotp as the user's app; tokens that expire; the log of refusals."""

import re
from types import SimpleNamespace

import pyotp
import pytest

from meshpacs.common.acting_user import acting_user
from meshpacs.common.limits import MAX_LOGGED_REFUSALS
from meshpacs.common.structs import replace
from meshpacs.node.core.config import DEFAULTS
from meshpacs.web import second_factor, tokens
from meshpacs.web.app import web_app
from meshpacs.web.callers import SAME_REFUSAL_S, Callers
from meshpacs.web.page import sign_in
from meshpacs.web.sessions import Sessions
from meshpacs.web.tokens import DAY_US, TokenFile, TokenRole, add_token
from meshpacs.web.users import UserRole, change_user, known_user
from tests.node.fake_node_service import FakeNodeService
from tests.web.known_callers import NODE
from tests.web.page.browser import PASSWORD, Browser

KEY = second_factor.key_from("fixed, so that no wrong code is right by chance")


class Eva(Browser):
    """A viewer with a phone, at a node with a set clock."""

    def __init__(self, folder):
        super().__init__(FakeNodeService(), folder, UserRole.VIEWER)
        self.file, self.tokens = folder / "users.json", folder / "tokens.json"
        self.now_s, self.config, self.audited = 1_800_000_000, DEFAULTS, []
        self.node.audit = SimpleNamespace(note=self._note)
        self.start_node()

    def _note(self, _event, *, user=None, detail="", failed=False):
        self.audited.append(((user or acting_user()).name, detail, failed))

    def start_node(self):
        files = TokenFile(self.tokens), self.callers.users
        self.callers = Callers(*files, NODE, lambda: self.config, self.node.audit)
        self.callers.sessions = Sessions(lambda: self.now_s)
        self.app = web_app(self.node, self.callers)

    async def ticket(self):
        return re.search(r'name="ticket" value="(.*?)"', (await self.sign_in()).body.decode())[1]

    async def with_code(self, off_s=0, **form):
        form = {
            "ticket": await self.ticket(),
            "code": pyotp.TOTP(KEY).at(self.now_s + off_s),
        } | form
        return await self.post("/sign-in/code", form)

    async def is_in(self, **headers):
        return (await self.get("/dicomweb/studies", **headers)).status == 200


@pytest.fixture
def eva(tmp_path, monkeypatch):
    eva = Eva(tmp_path)
    for module in (sign_in, tokens):
        monkeypatch.setattr(module, "wall_us", lambda: eva.now_s * 10**6)
    monkeypatch.setattr(second_factor, "key_from", lambda _: KEY)
    return eva


@pytest.fixture
async def enrolled(eva):
    change_user(eva.file, "eva", second_factor=True)
    assert (await eva.with_code()).status == 303
    eva.now_s += 30
    return eva


def test_an_app_reads_the_qr_code_and_its_codes_count_for_one_step_each_way():
    app = pyotp.parse_uri(second_factor.key_uri(KEY, "Dr. Jörg", "Praxis Süd:Ost"))
    assert (app.name, app.issuer) == ("Dr. Jörg", "Praxis Süd Ost")
    codes = [app.at(step * 30) for step in range(9998, 10_003)]
    steps = [second_factor.step_of(KEY, f" {code[:3]} {code[3:]}", 300_000) for code in codes]
    assert steps == [0, 9999, 10_000, 10_001, 0]
    assert not second_factor.step_of(KEY, "", 300_000)


@pytest.mark.parametrize("of_all", [False, True])
async def test_a_demanded_factor_ends_the_session_and_only_a_code_begins_one(eva, of_all):
    await eva.sign_in()
    eva.config = replace(DEFAULTS, web_second_factor=of_all)
    change_user(eva.file, "eva", second_factor=not of_all)
    assert not await eva.is_in()
    assert (await eva.with_code(90)).status == 403
    assert not known_user(eva.file, "eva").totp_key
    await eva.with_code()
    assert await eva.is_in()
    assert b"<code>" not in (await eva.sign_in()).body
    assert eva.audited[1:] == [("eva", "wrong code", True), ("eva", "with a code", False)]


async def test_each_code_works_once_also_after_a_restart(enrolled):
    enrolled.start_node()
    assert b"already used" in (await enrolled.with_code(-30)).body
    assert not await enrolled.is_in()
    assert (await enrolled.with_code()).status == 303


async def test_the_right_password_allows_no_further_guesses_of_the_code(enrolled):
    assert [(await enrolled.with_code(90)).status for _ in range(4)] == [403, 403, 403, 429]


async def test_neither_a_ticket_nor_a_token_of_the_same_name_replaces_the_code(enrolled):
    enrolled.cookies = {enrolled.callers.cookie: await enrolled.ticket()}
    token = add_token(enrolled.tokens, "eva", TokenRole.VIEWER)
    form = {"old": PASSWORD, "new": "another long one"}
    assert (await enrolled.post("/password", form, authorization=f"Bearer {token}")).status == 400
    assert not await enrolled.is_in()


async def test_a_new_password_ends_a_sign_in_that_waits_for_its_code(enrolled):
    ticket = await enrolled.ticket()
    change_user(enrolled.file, "eva", password=PASSWORD)
    assert (await enrolled.with_code(ticket=ticket)).status == 403


async def test_a_browser_is_remembered_for_30_days(enrolled):
    await enrolled.with_code(remember="on")
    enrolled.now_s += 30 * 86_400 - 1
    assert (await enrolled.sign_in()).status == 303
    enrolled.now_s += 1
    assert b'name="code"' in (await enrolled.sign_in()).body


async def test_a_reset_ends_sessions_and_remembered_browsers(enrolled):
    await enrolled.with_code(remember="on")
    await enrolled.sign_in()
    assert await enrolled.is_in()
    change_user(enrolled.file, "eva", reset_factor=True)
    assert not await enrolled.is_in()
    assert b"<code>" in (await enrolled.sign_in()).body
    change_user(enrolled.file, "eva", second_factor=False)
    assert (await enrolled.sign_in()).status == 303


async def test_a_session_in_use_ends_after_12_hours(eva):
    eva.config = replace(DEFAULTS, web_idle_minutes=61)
    await eva.sign_in()
    for hours in range(1, 13):
        eva.now_s += 3600
        assert await eva.is_in() == (hours < 12)


async def test_a_view_that_only_watches_its_session_does_not_prolong_it(eva):
    await eva.sign_in()
    for left_s in (300, 0):
        eva.now_s += 600
        assert f'"left_s":{left_s}.0' in (await eva.get("/session", x_background="1")).body.decode()


async def test_a_form_without_session_and_script_leads_to_the_sign_in(eva):
    reply = await eva.post("/scheduled/new", accept="text/html")
    assert reply.status == 401
    assert b'type="password"' in reply.body


async def test_a_token_expires_and_health_says_so_before(eva):
    header = {"authorization": f"Bearer {add_token(eva.tokens, 'ris', TokenRole.VIEWER, 20)}"}
    assert not list(TokenFile(eva.tokens).problems())
    eva.now_s += 20 * DAY_US // 10**6 - 1
    assert await eva.is_in(**header)
    assert "token of ris" in next(TokenFile(eva.tokens).problems()).what
    eva.now_s += 1
    assert not await eva.is_in(**header)
    assert (await eva.get("/metrics", **header)).status == 401
    assert eva.audited == [("token ris", "expired token", True)]


async def test_refusals_and_sign_outs_are_audited_and_tell_a_token_from_a_user(eva):
    token = add_token(eva.tokens, "eva", TokenRole.VIEWER)
    await eva.sign_in()
    await eva.get("/export/1.2.3")
    await eva.post("/sign-out")
    await eva.post("/dicomweb/studies", authorization=f"Bearer {token}")
    await eva.get("/dicomweb/studies", authorization="Bearer wrong")
    assert eva.audited[1:] == [
        ("eva", "not allowed: GET /export/{study}", True),
        ("eva", "signed out", False),
        ("token eva", "not allowed: POST /dicomweb", True),
        ("token ?", "unknown token", True),
    ]


async def test_refusals_cannot_fill_the_audit_log(eva, mock_clock):
    for periods in (1, 2):
        for number in range(2 * MAX_LOGGED_REFUSALS):
            eva.callers.log_forbidden(f"GET /{number}")
        assert len(eva.audited) == periods * MAX_LOGGED_REFUSALS
        mock_clock.jump(SAME_REFUSAL_S)
