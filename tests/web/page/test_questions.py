"""Staff ask and answer on the page, and their texts stay text."""

import pytest

from meshpacs.web.users import UserRole
from tests.features.questions.test_questions import TEXT, reaches
from tests.node.readers.practices import STUDY, practices
from tests.web.page.sample_patients import browser


@pytest.mark.journey
async def test_a_question_and_its_answer_on_the_page(tmp_path):
    async with practices(tmp_path) as three:
        west, sued = [
            await browser(each.service, each.home.folder, UserRole.STAFF)
            for each in (three.west, three.sued)
        ]
        new, form = f"/questions/new/{STUDY}", {"to": "Sued", "text": TEXT, "key": "1"}
        assert b"needs 1 to 20 studies" in (await west.post(new, form)).body
        path = (await west.post(new, form | {"study": STUDY})).headers["location"]
        await reaches(three.sued, "delivered")
        assert (await sued.get("/questions/count")).body == b"1"
        pages = [await sued.get("/questions"), await sued.get(path)]
        await three.sued.service.reports.sign(STUDY, TEXT, signer="Dora")
        assert b'name="report" type="checkbox" checked' in (await sued.get(path)).body
        await sued.post(path, {"text": TEXT, "report": "on"})
        await reaches(three.west, "answered")
        assert b"Show the new answer" in (await west.get(f"{path}?part=state")).body
        pages.append(await west.get(path))
        escaped = "&lt;b&gt;Müller&lt;/b&gt; | ^ &amp; ~ \\".encode()
        assert [each.body.count(escaped) for each in pages] == [1, 1, 3]
