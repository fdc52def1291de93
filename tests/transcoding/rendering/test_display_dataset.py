"""The quick data set has the values that pydicom reads."""

import pytest

from meshpacs.transcoding.rendering.display_dataset import DisplayDataset
from tests.transcoding.test_frames import data_set


@pytest.mark.parametrize("name", ["CT_small.dcm", "MR_small.dcm", "examples_palette.dcm"])
def test_each_value_is_that_of_pydicom(name):
    data, file = data_set(name)
    image = DisplayDataset(data)
    for keyword in (*file.dir(), "VOILUTFunction"):
        assert image.get(keyword, "absent") == file.get(keyword, "absent")


def test_a_replaced_value_counts_only_for_its_data_set():
    data, _ = data_set("CT_small.dcm")
    image = DisplayDataset(data)
    image.Rows, image.NumberOfFrames = image.Rows + 1, 2
    assert (image.Rows, image.get("NumberOfFrames")) == (129, 2)
    assert DisplayDataset(data).Rows == 128
