"""A report covers the images that its signer had, series by series."""

from meshpacs.query.reported_images import (
    coverage_of,
    has_lost_images,
    images_to_read,
    is_coverage,
    late_images,
)

HAD = [("1.1", "CT"), ("1.1", "CT"), ("1.2", "CT"), ("1.3", "SR"), ("1.4", "XC")]


def test_only_images_are_covered():
    assert coverage_of(HAD) == "Covers 3 images. 1.1=2 1.2=1"
    assert [*map(is_coverage, (coverage_of(HAD), "Covers the knee."))] == [True, False]


def test_an_image_is_late_unless_some_report_covers_it():
    now = [*HAD[1:], ("1.2", "CT"), ("1.5", "CT")]
    assert late_images(now, [coverage_of(HAD)]) == {"1.2": 1, "1.5": 1}
    assert not late_images(now, [coverage_of(HAD), coverage_of(now)])
    assert not late_images(now, ["A comment of another program"])


def test_the_total_counts_if_a_study_has_too_many_series_to_name():
    had = [(f"1.2.{10**12 + n}", "US") for n in range(200)]
    assert late_images([*had, ("1.3", "US"), ("1.4", "PR")], [coverage_of(had)]) == {"": 1}
    assert not late_images(had[1:], [coverage_of(had), "Covers nothing"])


def test_other_images_do_not_make_up_for_lost_ones():
    comment = coverage_of(covered := [("1.1", "CT"), ("1.2", "CT")])
    assert not has_lost_images([*covered, ("1.3", "CT")], comment)
    assert has_lost_images([("1.1", "CT"), ("1.3", "CT")], comment)
    assert has_lost_images(covered, "Covers 3 images.")
    assert not has_lost_images([], "Another program's comment")


def to_read(instances):
    return images_to_read((*instance, ()) for instance in instances)


def test_a_derived_series_of_a_scanner_needs_no_report_only_beside_one_that_does():
    mr, capture = "1.2.840.10008.5.1.4.1.1.4", "1.2.840.10008.5.1.4.1.1.7"
    derived = "DERIVED", "SECONDARY", "MPR"
    original, reformat = ("1", "MR", mr, ("ORIGINAL", "PRIMARY")), ("2", "MR", mr, derived)
    screen, colours = ("3", "MR", capture, ()), ("4", "PT", capture, derived)
    assert images_to_read([original, reformat, colours, ("5", "SEG", "1.2", ())]) == [("1", "MR")]
    assert images_to_read([reformat, screen, colours]) == [("2", "MR")]
    assert images_to_read([colours]) == [("4", "PT")]
    assert images_to_read([screen, ("6", "MR", capture, derived)]) == [("3", "MR")]


def test_a_screen_capture_is_no_image_beside_others_unless_it_is_of_another_device():
    ct, capture = "1.2.840.10008.5.1.4.1.1.2", "1.2.840.10008.5.1.4.1.1.7"
    images = [
        ("1", "CT", ct),
        ("1", "CT", capture),
        ("2", "ES", capture),
        ("3", "US", f"{capture}7"),
    ]
    captures = [("4", "OT", capture), ("5", "CT", f"{capture}.4")]
    assert to_read(images + captures) == [image[:2] for image in images]
    assert len(to_read([*captures, ("6", "SR", "1.2.3")])) == 2
