"""A doctor publishes a case on the page, and another clinic finds it."""

import html
import re

import pytest

from meshpacs.web.users import UserRole
from tests.features.research.collections.lab import store
from tests.features.research.teaching.community import ROOT, chest, community, striped
from tests.waiting import until
from tests.web.page.browser import Browser


async def page(browser, path, status=200):
    reply = await browser.get(path)
    assert reply.status == status
    assert "<zz>" not in reply.body.decode()
    return reply.body.decode()


@pytest.mark.journey
async def test_a_case_is_published_found_quizzed_edited_and_withdrawn(tmp_path):
    async with community(tmp_path) as (north, south, east):
        doctor = Browser(north.service, tmp_path / "n", UserRole.STAFF)
        pupil = Browser(south.service, tmp_path / "s", UserRole.VIEWER)
        outsider = Browser(east.service, tmp_path / "e")
        for each in (doctor, pupil, outsider):
            await each.sign_in()
        study = f"{ROOT}.3"
        await store(north, striped(3, "C", 0, SeriesDescription="<zz>", PatientAge="063Y"))
        assert 'data-opens="/publish"' in await page(doctor, f"/images/{study}")
        assert "/cases" not in await page(outsider, f"/images/{study}")
        assert "not take part in such a community" in await page(outsider, "/cases", 400)
        assert "does not own" in await page(doctor, f"/publish?study={ROOT}.2", 400)
        shown = await page(doctor, f"/publish?study={study}&image={study}.1.1")
        assert f'value="{study}.1.1 1" required checked' in shown

        form = {
            "study": study, "community": chest(north).id, f"series-{study}.1": "on",
            "key": f"{study}.1.1 1", "diagnosis": "Bulla <zz>", "discussion": "Erika <zz>",
        }  # fmt: skip
        refused = (await doctor.post("/publish", form, accept_language="de")).body.decode()
        assert "Die Diskussion enthält einen Namen oder eine Nummer des Patienten: Erika" in refused
        review = (await doctor.post("/publish", form | {"discussion": "<zz>"})).headers["location"]
        await until(lambda: not north.service.reviews.is_preparing(review.rpartition("/")[2]))
        assert "North, South, East" in await page(doctor, review)
        case = (await doctor.post(review)).headers["location"]

        found = await page(pupil, f"/cases?text=bulla&study={ROOT}.2&image={ROOT}.2.1.1")
        for expected in (case, "Bulla &lt;zz&gt;", "63 years", "Both clinics have answered"):
            assert expected in found
        for path in ("/cases?quiz=1", f"{case}?quiz=1"):
            assert "Bulla" not in await page(pupil, path)
        similar = re.search(r'href="(/cases\?study=[^"]+)', await page(pupil, case))[1]
        assert "Similarity 100 %" in await page(pupil, html.unescape(similar))
        assert 'role="alert"' in await page(pupil, "/cases?text=(<zz>", 400)

        edit = re.search(r'href="(/publish[^"]+)', await page(doctor, case))[1]
        assert 'value="Bulla &lt;zz&gt;"' in await page(doctor, html.unescape(edit))
        await doctor.post(f"{case}/withdraw")
        assert "no such case" in await page(pupil, case, 400)
