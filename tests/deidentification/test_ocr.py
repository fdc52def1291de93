"""What OCR finds is masked or waits for a person. The models are replaced by simple readers."""

import sqlite3
from contextlib import closing

import numpy as np
import pytest

from meshpacs.cli.review_tables import read_tables, write_tables
from meshpacs.deidentification import store
from meshpacs.deidentification.jobs import FoundText, Why
from meshpacs.deidentification.ocr import judged, search
from meshpacs.deidentification.pictures import merged
from meshpacs.deidentification.views import Decisions, Mask
from meshpacs.node.core.view_json import to_json
from tests.deidentification.samples import ULTRASOUND, image, inspected

BOX = (0, 0, 8, 1)


def line(left, top, right, bottom, text="AB 12", score=0.9):
    return [(left, top), (right, top), (right, bottom), (left, bottom)], text, score


def test_lines_of_text_become_masks_in_the_size_of_the_image():
    anatomy = [line(0, 0, 6, 5, "R."), line(0, 0, 6, 5, score=0.4), line(0, 0, 90, 60)]
    again = [line(0, 10, 30, 15), line(20, 10, 50, 15, "")]
    lines = [*again, line(0, 10, 50, 15), line(90, 20, 100, 90), *anatomy]
    masks = (0, 18, 102, 14), (176, 36, 24, 148)
    assert judged(lines, (100, 100), 200, 200) == FoundText(masks, is_reduced=True)


@pytest.mark.parametrize(
    "found", [line(0, 0, 50, 5, ""), line(0, 0, 5, 50, score=0.3), line(0, 0, 90, 30)]
)
def test_an_unreadable_or_very_large_line_is_doubtful(found):
    result = judged([found], (100, 100), 100, 100)
    assert (result.read, len(result.doubtful)) == ((), 1)


@pytest.mark.parametrize("left", [4, 630, 690, 3256])
def test_small_text_is_found_anywhere_in_a_large_image(left):
    def read_unless_reduced(picture):
        box = picture.point(lambda grey: 255 * (grey > 127)).getbbox()
        return [line(*box)] if box and box[3] - box[1] == 10 else []

    pixels = np.zeros((800, 3300), "<u2")
    pixels[700:710, left : left + 40] = 900
    picture = inspected(image(Rows=800, Columns=3300, PixelData=pixels.tobytes())).picture
    found = search(read_unless_reduced, merged(None, [picture, picture]), 3300, 800)
    assert found == FoundText(((left - 2, 698, 44, 14),))


def test_a_line_is_masked_whole_although_a_tile_overlooks_its_part():
    def read_long_lines(picture):
        box = picture.point(lambda grey: 255 * (grey > 127)).getbbox()
        return [line(*box)] if box and box[2] - box[0] > 160 else []

    pixels = np.zeros((100, 1400), "<u2")
    pixels[50:60, 640:840] = 900
    picture = inspected(image(Rows=100, Columns=1400, PixelData=pixels.tobytes())).picture
    assert search(read_long_lines, merged(None, [picture]), 1400, 100).read == ((638, 48, 204, 14),)


@pytest.fixture
def con():
    with closing(sqlite3.connect(":memory:")) as con:
        con.executescript(store.SCHEMA + "INSERT INTO scopes (scope) VALUES ('');")
        yield con


def searched(con, found, data=None):
    if data:
        store.add(con, "", [(b"file", "", inspected(data))])
    con.execute("UPDATE pictures SET found = ?", (store.encode(found),))
    return store.all_series(con)[0]


def decided(con, **decisions):
    store.decide(con, Decisions(**decisions))
    return store.all_series(con)[0]


@pytest.mark.parametrize(
    ("values", "found"),
    [({}, FoundText((BOX,))), ({}, [BOX]), (ULTRASOUND, FoundText(doubtful=(BOX,)))],
)
def test_a_suspect_waits_for_a_person_and_only_a_person_masks_it(con, values, found):
    series = searched(con, found, image(**values))
    assert (series.why, series.masks, series.suspects) == (Why.MAY_HAVE_TEXT, (), (BOX,))
    series = decided(con, looked_at=(series.id,))
    assert (series.why, series.masks) == (None, ())
    assert decided(con, add_masks=(Mask(series.id, BOX),)).masks == (BOX,)
    assert searched(con, FoundText(doubtful=((0, 4, 8, 1),))).why is Why.MAY_HAVE_TEXT


def test_a_search_in_a_reduced_picture_is_no_check(con):
    assert searched(con, FoundText(), image(**ULTRASOUND)).why is None
    assert searched(con, FoundText(is_reduced=True)).why is Why.MAY_HAVE_TEXT


def test_a_table_of_0_3_0_does_not_turn_suspects_into_masks(con, tmp_path):
    series = to_json(searched(con, [BOX], image()))
    earlier = series | {"masks": [BOX], "suspects": [], "version": "v000000"}
    write_tables(tmp_path, {"words": [], "series": [earlier]}, [], lambda *_: b"")
    assert read_tables(tmp_path, {"words": [], "series": [series]}) == {}
