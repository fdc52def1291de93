"""`meshpacs attach` and `meshpacs export` at a running node."""

import pytest

from testbed.nodes import mesh
from tests.features.attachments.test_attachments import PDF
from tests.web.page.sample_patients import ANNA, file


@pytest.mark.journey
@pytest.mark.live
def test_files_for_a_patient_become_one_study_and_are_in_the_patients_export(tmp_path):
    files = {"1.dcm": file("1.1", "4711", ANNA), "a.pdf": PDF, "b.txt": b"text", "c.pdf": PDF}
    for name, content in files.items():
        (tmp_path / name).write_bytes(content)
    image, *others = (str(tmp_path / name) for name in files)
    with mesh(tmp_path, 1) as (node,):
        node.import_files(tmp_path / image)
        done = node.run("attach", *others, "--patient", "4711", codes=(1,))
        exported = node.run("export", str(tmp_path / "stick"), "--patient", "4711")
    assert [each["title"] for each in done["attached"]] == ["a", "c"]
    assert [each["name"] for each in done["refused"]] == [others[1]]
    (study,) = {each["study_uid"] for each in done["attached"]}
    assert (sorted(exported["studies"]), exported["instances"]) == (["1.1", study], 3)
    assert [path.read_bytes() for path in (tmp_path / "stick").rglob("*.PDF")] == [PDF, PDF]
