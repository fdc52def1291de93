"""Walks the forms for users and tokens."""

from meshpacs.node.core.home import Home
from meshpacs.web.tokens import read_tokens
from tests.web.page.walk.steps import MARKS, walk

pytestmark = MARKS


def test_a_token_is_made_once(clinics, open_page):
    def fill(tab):
        tab.goto("/settings")
        tab.locator("[action$='/settings/tokens'] [name=name]").fill("ris")
        return tab.locator("[action$='/settings/tokens'] button")

    page = open_page(clinics[0], "/settings", refusals=True)
    walk(page, "/settings/tokens", fill)
    assert [token.name for token in read_tokens(Home(clinics[0].home).tokens_file)] == ["ris"]
