"""What all benchmarks share: their images, their arithmetic and the bare archive."""

import hashlib
import shutil
from pathlib import Path

import pydicom
import pytest
from pydicom.data import get_testdata_file

from benchmarks import comparison, measurement
from benchmarks.bare_archive import store_bare
from testbed.images import Study
from testbed.nodes import NotHere
from testbed.series import from_folder


@pytest.mark.parametrize("name", ["CT_small.dcm", "MR_small_implicit.dcm", "image_dfl.dcm"])
def test_real_images_are_repeated_with_new_identifiers(tmp_path: Path, name: str) -> None:
    (tmp_path / "README").write_text("no image")
    with pytest.raises(NotHere, match="DICOM files"):
        from_folder(tmp_path)
    original = pydicom.dcmread(shutil.copy(str(get_testdata_file(name)), tmp_path))
    from_folder(tmp_path).write(study := Study(7), 2, tmp_path / "copies")
    for number in (1, 2):
        copy = pydicom.dcmread(tmp_path / "copies" / f"{number:05}.dcm")
        assert (copy.StudyInstanceUID, copy.PatientID) == (study.uid, study.patient_id)
        assert (copy.SOPInstanceUID, copy.InstanceNumber) == (study.instance_uid(number), number)
        assert copy.file_meta.MediaStorageSOPInstanceUID == copy.SOPInstanceUID
        assert copy.PixelData == original.PixelData


def test_a_ratio_is_of_the_medians_after_warming_up(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = {"elapsed": 0.0, "processor": 0.0}
    monkeypatch.setattr(measurement, "perf_counter", lambda: clock["elapsed"])
    monkeypatch.setattr(comparison, "processor_s", lambda _: clock["processor"])
    row = comparison.Comparison("work", 10, "", {"other": measurement.at_least(3)})
    for program, rounds_s, used_s in (("node", (99, 1, 2, 9), 1), ("other", (99, 4, 8, 3), 0.5)):
        for seconds in rounds_s:
            with row.measure(program, 1):
                clock["elapsed"] += seconds
                clock["processor"] += used_s
    found = [(figure.median, figure.processor, figure.met) for figure in row.figures()]
    assert found == [(200, 100, None), (400, 50, None), (2, 0.5, False)]


def test_the_nodes_time_is_divided_by_that_of_the_lone_node() -> None:
    row = comparison.Comparison("work", 1, "", {comparison.LONE: measurement.under(1.2)})
    for _ in range(2):
        row.add(comparison.NODE, 3, 2)
        row.add(comparison.LONE, 2, 1)
    *_, ratio = row.figures()
    assert (ratio.median, ratio.processor, ratio.met) == (1.5, 2, False)


@pytest.mark.parametrize("by_socket", [False, pytest.param(True, marks=pytest.mark.live)])
def test_the_bare_archive_hashes_and_stores_each_file(tmp_path: Path, by_socket: bool) -> None:
    contents = {tmp_path / str(number): bytes([number]) * 300_000 for number in range(3)}
    for path, content in contents.items():
        path.write_bytes(content)
    store_bare(list(contents), tmp_path, threads=2, by_socket=by_socket)
    (folder,) = tmp_path.glob("bare-*")
    for content in contents.values():
        assert (folder / hashlib.sha256(content).hexdigest()).read_bytes() == content
