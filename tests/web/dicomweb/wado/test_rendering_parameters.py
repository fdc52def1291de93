"""How a request says what a picture shall look like."""

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.transcoding.jobs import Region, Rendering, Window
from meshpacs.web.dicomweb.wado.rendering_parameters import read_rendering


@pytest.mark.parametrize(
    ("parameters", "read"),
    [
        ({}, {}),
        ({"window": "40,400,linear"}, {"window": Window(40, 400)}),
        ({"window": "-600.5, 1.5e3, SIGMOID"}, {"window": Window(-600.5, 1500, "SIGMOID")}),
        ({"window": "1,2,linear-exact"}, {"window": Window(1, 2, "LINEAR_EXACT")}),
        ({"window": "1,2"}, {"window": Window(1, 2)}),
        ({"quality": "75"}, {"quality": 75}),
        ({"viewport": "512,256"}, {"viewport": (512, 256)}),
        ({"viewport": "512,256,,,,"}, {"viewport": (512, 256)}),
        ({"viewport": "9,9,1,2,3,4"}, {"viewport": (9, 9), "region": Region(1, 2, 3, 4)}),
        ({"viewport": "9,9,,,-3,-4"},
         {"viewport": (9, 9), "region": Region(0, 0, 3, 4, mirrored=True, upside_down=True)}),
    ],
)  # fmt: skip
def test_parameters_are_read_as_the_standard_writes_them(parameters, read):
    assert read_rendering(parameters) == (Rendering("", **read), [])


@pytest.mark.parametrize(
    "parameters",
    [
        {"window": "40"}, {"window": "40,0,linear"}, {"window": "nan,400,linear"},
        {"window": "40,400,cubic"}, {"window": "1,2,linear,4"}, {"quality": "0"},
        {"quality": "101"}, {"quality": "٩"}, {"viewport": "512"}, {"viewport": "0,512"},
        {"viewport": "1000000,1000000"}, {"viewport": "9,9,1,1"}, {"viewport": "9,9,-1,1,1,1"},
        {"viewport": "9,9,1,1,0,1"}, {"viewport": ",,1,1,1,1"},
        {"viewport": "9,9,1e99,1,1,1"},
    ],
)  # fmt: skip
def test_a_wrong_parameter_is_refused_with_an_example(parameters):
    with pytest.raises(LocalFault) as caught:
        read_rendering(parameters)
    assert next(iter(parameters)) in caught.value.what
    assert caught.value.mend


def test_what_is_not_supported_is_said():
    _, warnings = read_rendering({"annotation": "patient,technique", "iccprofile": "srgb"})
    assert warnings == [
        "The following annotation values are not supported: patient,technique",
        "The iccprofile parameter is not supported.",
    ]
