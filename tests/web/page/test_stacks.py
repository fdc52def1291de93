"""The order in which the images of a study are shown."""

import pytest

from meshpacs.dataset.attributes import attribute_by_keyword
from meshpacs.web.page.viewer.stacks import Kind, arrange, main_stack

AXIAL = ("1", "0", "0", "0", "1", "0")
SAGITTAL = ("0", "1", "0", "0", "0", "-1")


def instance(number, **attributes):
    shown = {"SeriesInstanceUID": "1.2", "SOPInstanceUID": f"1.2.{number}", "Rows": "512"}
    shown |= {"InstanceNumber": str(number)} | attributes
    return {
        attribute_by_keyword(keyword).tag: value if isinstance(value, tuple) else (value,)
        for keyword, value in shown.items()
    }


def slice_at(number, height, axes=AXIAL):
    place = ("0", "0", str(height))
    return instance(number, ImageOrientationPatient=axes, ImagePositionPatient=place)


def numbers(stack):
    tag = attribute_by_keyword("InstanceNumber").tag
    return [int(entry.record[tag][0]) for entry in stack.entries]


def test_slices_are_shown_by_their_position_beginning_with_the_first_number():
    heights = {1: 30, 2: 10, 3: 20, 4: 0}
    (stack,) = arrange(slice_at(number, height) for number, height in heights.items())
    assert numbers(stack) == [1, 3, 2, 4]
    assert [entry.position for entry in stack.entries] == [30, 20, 10, 0]
    assert stack.normal == (0, 0, 1)


@pytest.mark.parametrize(
    "other",
    [
        slice_at(1, 0),  # another time at the same place
        slice_at(1, 5, SAGITTAL),
        instance(1),
        slice_at(1, "5\\6"),
        instance(1, ImageOrientationPatient=("", ""), ImagePositionPatient=()),
    ],
)
def test_images_that_are_no_single_stack_are_shown_by_their_numbers(other):
    (stack,) = arrange([slice_at(3, 0), slice_at(2, 10), other])
    assert numbers(stack) == [1, 2, 3]
    assert stack.normal == ()
    assert {entry.position for entry in stack.entries} == {None}


def test_numbers_that_are_none_do_no_harm():
    (stack,) = arrange(
        [instance("nan", NumberOfFrames="inf"), slice_at(1, "nan"), slice_at(2, "1e999")]
    )
    assert [entry.frames for entry in stack.entries] == [1, 1, 1]
    assert {entry.position for entry in stack.entries} == {None}


def test_series_come_by_number_and_what_is_no_image_last():
    storage = "1.2.840.10008.5.1.4.1.1"
    records = [
        instance(1, SeriesInstanceUID="1", SeriesNumber="1", SOPClassUID=f"{storage}.88.11"),
        instance(2, SeriesInstanceUID="2", SeriesNumber="2", SOPClassUID=f"{storage}.104.1"),
        instance(3, SeriesInstanceUID="3", SeriesNumber="3", SOPClassUID=f"{storage}.66.4"),
        instance(4, SeriesInstanceUID="4", SeriesNumber="10"),
        instance(5, SeriesInstanceUID="5", SeriesNumber="9", NumberOfFrames="30"),
        instance(6, SeriesInstanceUID="4", Rows="", SOPClassUID=f"{storage}.11.1"),
    ]
    stacks = arrange(records)
    assert [(stack.uid, stack.kind) for stack in stacks] == [
        ("5", Kind.IMAGE),
        ("4", Kind.IMAGE),
        ("4", Kind.OTHER),
        ("1", Kind.REPORT),
        ("2", Kind.PDF),
        ("3", Kind.OTHER),
    ]
    assert stacks[0].entries[0].frames == 30


def test_each_clip_is_a_stack_and_the_stills_of_its_series_are_another():
    frames = {1: "", 2: "30", 3: "1", 4: "12"}
    stacks = arrange(instance(n, Modality="US", NumberOfFrames=each) for n, each in frames.items())
    assert [(numbers(each), each.clip) for each in stacks] == [
        ([1, 3], ""), ([2], "1.2.2"), ([4], "1.2.4"),
    ]  # fmt: skip
    (enhanced,) = arrange(instance(n, Modality="MR", NumberOfFrames="30") for n in (1, 2))
    assert enhanced.clip == ""


def series(number, count, modality, **attributes):
    own = {"SeriesInstanceUID": str(number), "SeriesNumber": str(number), "Modality": modality}
    return [instance(n, **own, **attributes) for n in range(count)]


def test_a_study_opens_on_its_main_series():
    def main(*all_series):
        stacks = arrange(record for each in all_series for record in each)
        return stacks[main_stack(stacks)].uid

    scout = series(1, 2, "CT", ImageType=("ORIGINAL", "PRIMARY", "LOCALIZER"))
    tracking, scan = series(2, 5, "CT"), series(3, 20, "CT")
    reformatted = series(4, 30, "CT", ImageType=("DERIVED", "SECONDARY"))
    assert main(scout, tracking, scan, reformatted, series(5, 1, "XC")) == "3"
    assert main(scout, series(2, 1, "SR", Rows="")) == "1"
    survey = series(1, 9, "MR", SeriesDescription="AAHead_Scout")
    assert main(survey, series(2, 5, "MR"), series(3, 50, "MR")) == "2"
