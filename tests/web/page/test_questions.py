"""Staff ask and answer on the page, and their texts stay text."""

import pytest

from meshpacs.web.users import UserRole
from tests.features.questions.test_questions import TEXT, ask, reaches
from tests.node.readers.practices import STUDY, practices
from tests.waiting import until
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
        for user in west, sued:  # the study leads to its answered question
            part = f"/images/{STUDY}/questions"
            assert part.encode() in (await user.get(f"/images/{STUDY}")).body
            assert f'{path}">Read the answer'.encode() in (await user.get(part)).body


@pytest.mark.expensive
@pytest.mark.parametrize("with_report", [True, False])
async def test_an_addendum_to_an_answer_is_counted_and_shown_once(tmp_path, with_report):
    async with practices(tmp_path) as three:
        west = await browser(three.west.service, three.west.home.folder, UserRole.STAFF)
        question, sued = await ask(three), three.sued.service
        await sued.reports.sign(STUDY, "Benign.", signer="Dora")
        await sued.questions.answer(question, "See.", report=with_report)
        await reaches(three.west, "answered")
        await west.get(f"/questions/{question}")
        assert not three.west.service.questions.count()
        await sued.reports.sign(STUDY, "Malignant.", signer="Dora")
        assert len((await sued.questions.view(question)).answers) == 1 + with_report
        await until(lambda: three.west.service.questions.count() == with_report)
        await three.west.service.reports.sign(STUDY, "Biopsy done.", signer="Willi")
        page = (await west.get(f"/questions/{question}")).body
        texts = b"Benign.", b"Malignant.", b"Biopsy done.", b"Addendum by Dora"
        assert set(map(page.count, texts)) == {int(with_report)}
