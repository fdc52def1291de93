"""A sheet of paper is as narrow as a phone, whose layout has no columns."""

from importlib.resources import files

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.live]

A4_PX = 718


def test_a_printed_table_keeps_its_columns(chromium):
    with chromium.new_context(viewport={"width": A4_PX, "height": 1000}) as context:
        page = context.new_page()
        page.set_content("<table><tr><td>09:30<td>eva</table>")
        page.add_style_tag(path=str(files("meshpacs.web.page") / "static" / "style.css"))
        for media, lines in (("screen", 2), ("print", 1)):
            page.emulate_media(media=media)
            assert len({cell.bounding_box()["y"] for cell in page.locator("td").all()}) == lines
