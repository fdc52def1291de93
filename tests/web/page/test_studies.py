"""The view "Studies" in Chromium."""

import io
import re
import zipfile

import pytest

from meshpacs.common.limits import MAX_HEADER_BYTES, MAX_ZIP_DIRECTORY_BYTES
from tests.archive.file_import.test_importer import directory
from tests.mesh.fetching.fetch_nodes import instance
from tests.node.stored_files import changed

pytestmark = [pytest.mark.slow, pytest.mark.live, pytest.mark.timeout(300)]

HERE, THERE = "1.2.826.0.1.1", "1.2.826.0.1.2"


@pytest.fixture(scope="module")
def nodes(clinics, tmp_path_factory):
    """One clinic has a study of two images, the other one another study."""
    for node, uid in zip(clinics, (HERE, THERE), strict=True):
        folder = tmp_path_factory.mktemp("images")
        for number in (1, 2):
            (folder / str(number)).write_bytes(instance(number, study=uid))
        node.import_files(folder)
    return clinics


def _search(page, text):
    page.get_by_role("searchbox").fill(text)
    page.keyboard.press("Enter")
    page.wait_for_url("**/studies?search=*")
    page.get_by_text("Both clinics have answered.").wait_for()


def test_a_search_lists_the_studies_of_all_clinics_and_has_no_patient_in_its_address(
    nodes, open_page
):
    page = open_page(nodes[1], "/studies", role="viewer")
    _search(page, "anna muster")
    links = page.get_by_role("link", name="Muster, Anna")
    assert links.count() == 2
    assert {link.evaluate("link => link.pathname") for link in links.all()} == {
        f"/images/{uid}" for uid in (HERE, THERE)
    }
    assert re.fullmatch(r"http://[^/]+/studies\?search=[\w-]+", page.url)
    assert "muster" not in (page.title() + links.first.get_attribute("href")).lower()
    page.get_by_text("Ours", exact=True).click()
    page.get_by_text("Only this clinic was searched.").wait_for()
    assert links.count() == 1
    page.get_by_role("searchbox").fill("nobody")
    page.keyboard.press("Enter")
    page.get_by_text("No study matches.").wait_for()


def test_staff_fetch_and_download_selected_studies(nodes, open_page):
    page = open_page(nodes[0], "/studies", role="staff")
    _search(page, "muster")
    row = page.locator("tr", has=page.locator(f"[id='open-{THERE}']"))
    row.get_by_role("checkbox").press("Space")
    with page.expect_download() as download:
        page.get_by_role("button", name="Download").click()
    assert download.value.suggested_filename == "– CT.zip"
    with zipfile.ZipFile(download.value.path()) as file:
        assert len(file.namelist()) == 2
    page.get_by_role("button", name="Fetch here").click()
    page.get_by_text("All 2 images are here.").wait_for()
    page.mouse.move(0, 0)
    row.get_by_text("Clinic 0", exact=True).wait_for()


def test_a_folder_of_a_cd_is_uploaded(nodes, open_page, tmp_path):
    (tmp_path / "cd" / "IMAGES").mkdir(parents=True)
    (tmp_path / "cd" / "viewer.exe").write_bytes(b"MZ")
    (tmp_path / "cd" / "Report.pdf").write_bytes(b"%PDF-")
    with zipfile.ZipFile(tmp_path / "cd" / "more.zip", "w", zipfile.ZIP_DEFLATED) as file:
        file.writestr("2", instance(4, study=HERE))
    (tmp_path / "cd" / "IMAGES" / "1").write_bytes(instance(3, study=HERE))
    (tmp_path / "cd" / "DICOMDIR").write_bytes(directory("IMAGES\\1", "IMAGES\\2", "IMAGES\\3"))
    page = open_page(nodes[0], "/studies", role="staff")
    page.get_by_role("link", name="Upload").click()
    page.locator("input[webkitdirectory]").set_input_files(tmp_path / "cd")
    page.get_by_label("A patient of this clinic").check()
    page.get_by_role("button", name="Store the images").click()
    page.get_by_text("2 images are stored. 3 other files were left out.").wait_for()
    assert page.get_by_text("Report.pdf was left out.").is_visible()
    assert not page.get_by_text("viewer.exe").count()
    assert page.get_by_text("The CD lacks 2 of its 3 files.").is_visible()
    assert page.get_by_role("link", name="Open the study").is_visible()


def test_an_upload_of_several_requests_counts_each_file_and_asks_for_each_patient(
    nodes, open_page, tmp_path
):
    files = [instance(100 + number, study=HERE) for number in range(140)]
    files[20], files[21] = b"no DICOM", files[21][:-2]
    files[30] = changed(instance(1, study="1.2.826.0.1.82"), PatientID="82")[:-2]
    (folder := tmp_path / "cd").mkdir()
    for number, file in enumerate(files):
        (folder / f"{number:03}").write_bytes(file)
    page = open_page(nodes[0], "/upload", role="staff")
    page.locator("input[multiple]").set_input_files(sorted(folder.iterdir()))
    for _ in range(2):
        page.get_by_label("A patient of this clinic").and_(page.locator(":not(:checked)")).check()
        page.get_by_role("button", name="Store the images").click()
    page.get_by_text("137 images are stored.").wait_for()
    problems = page.locator("#problems li").all_inner_texts()
    assert sorted(problem[:4] for problem in problems) == ["021:", "030:"]


def test_a_cancelled_upload_counts_the_files_that_it_has_not_sent(nodes, open_page, tmp_path):
    files = [instance(300 + number, study=HERE) for number in range(4)]
    # Either patient may be asked about first, and is then stored. Other tests search for Muster.
    files[1] = changed(instance(1, study="1.2.826.0.1.83"), PatientID="83", PatientName="Other^Eva")
    for number, file in enumerate(files):
        (tmp_path / f"{number}.dcm").write_bytes(file)
    page = open_page(nodes[0], "/upload", role="staff")
    page.locator("input[multiple]").set_input_files(sorted(tmp_path.glob("*.dcm")))
    page.get_by_label("A patient of this clinic").check()
    page.get_by_role("button", name="Store the images").click()
    page.get_by_label("A patient of this clinic").and_(page.locator(":not(:checked)")).wait_for()
    page.get_by_role("button", name="Cancel").click()
    result = page.get_by_text("did not reach the node").inner_text()
    assert sum(map(int, re.findall(r"\d+", result))) == len(files)


def test_a_zip_bomb_is_refused_as_by_an_import(nodes, open_page, tmp_path):
    with zipfile.ZipFile(tmp_path / "bomb.zip", "w", zipfile.ZIP_DEFLATED) as file:
        file.writestr("1", instance(5, study=HERE) + bytes(MAX_HEADER_BYTES))
    packed = bytearray((tmp_path / "bomb.zip").read_bytes())
    declared = packed.rindex(b"PK\1\2") + 24
    packed[declared : declared + 4] = (1000).to_bytes(4, "little")
    (tmp_path / "liar.zip").write_bytes(packed)
    page = open_page(nodes[0], "/upload", role="staff")
    page.locator("input[multiple]").set_input_files([tmp_path / "bomb.zip", tmp_path / "liar.zip"])
    page.get_by_text("bomb.zip: 1: It would expand more than 200 times").wait_for()
    page.get_by_text("liar.zip: 1: This file is damaged.").wait_for()


def test_a_zip_file_with_too_large_a_directory_is_not_read(nodes, open_page, tmp_path):
    with zipfile.ZipFile(tmp_path / "long.zip", "w") as file:
        for number in range(MAX_ZIP_DIRECTORY_BYTES // 60_000 + 1):
            file.writestr(f"{number}.txt", b"")
            file.getinfo(f"{number}.txt").comment = bytes(60_000)
    page = open_page(nodes[0], "/upload", role="staff")
    page.locator("input[multiple]").set_input_files(tmp_path / "long.zip")
    page.get_by_text("long.zip: The zip file cannot be read here").wait_for()


def _zip_with_damage(method):
    """A zip file whose member `sound` is intact. Each other one is named after its damage."""
    packed = io.BytesIO()
    names = ("pixels", "longer", "shorter", "header", "start", "sound")
    with zipfile.ZipFile(packed, "w", method, compresslevel=0) as file:  # any pixels inflate
        for number, name in enumerate(names, 400 + method * 10):
            file.writestr(name, instance(number, study=HERE, size=200_000))
        file.getinfo("longer").file_size -= 1
        file.getinfo("shorter").file_size += 1
        places = {member.filename: member.header_offset for member in file.infolist()}
    data = bytearray(packed.getvalue())
    data[places["pixels"] + 5000] ^= 1
    data[places["header"] : places["header"] + 30] = bytes(30)
    data[places["start"] + 30 + len("start")] ^= 0b110  # no valid type of a deflate block
    return data


@pytest.mark.parametrize("method", [zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED])
def test_damaged_files_of_a_zip_file_are_refused_by_name_and_the_others_stored(
    nodes, open_page, tmp_path, method
):
    (tmp_path / "cd.zip").write_bytes(_zip_with_damage(method))
    page = open_page(nodes[0], "/upload", role="staff")
    page.locator("input[multiple]").set_input_files(tmp_path / "cd.zip")
    page.get_by_label("A patient of this clinic").check()
    page.get_by_role("button", name="Store the images").click()
    page.get_by_text("1 image is stored. 5 files were refused.").wait_for()
    for name in ("pixels", "longer", "shorter", "header", "start"):
        assert page.get_by_text(f"cd.zip: {name}: This file is damaged.").is_visible()


def test_zip64_is_read_and_a_bad_zip_file_keeps_no_other_out(
    nodes, open_page, tmp_path, monkeypatch
):
    monkeypatch.setattr(zipfile, "ZIP64_LIMIT", 1)  # for sizes, offsets and the directory
    with zipfile.ZipFile(tmp_path / "64.zip", "w", zipfile.ZIP_DEFLATED) as file:
        for number in (6, 7):
            file.writestr(str(number), instance(number, study=HERE))
    packed = bytearray((tmp_path / "64.zip").read_bytes())
    packed[-6:-2] = b"\xff" * 4  # the directory's offset, as `zip -fz` writes it
    (tmp_path / "64.zip").write_bytes(packed)
    (tmp_path / "cut.zip").write_bytes(packed[:100])
    page = open_page(nodes[0], "/upload", role="staff")
    page.locator("input[multiple]").set_input_files([tmp_path / "cut.zip", tmp_path / "64.zip"])
    page.get_by_label("A patient of this clinic").check()
    page.get_by_role("button", name="Store the images").click()
    page.get_by_text("2 images are stored. 1 file was refused.").wait_for()
    assert page.get_by_text("cut.zip: The zip file cannot be read here").is_visible()


@pytest.mark.release
def test_the_files_of_a_broken_upload_are_not_called_refused(nodes, open_page, tmp_path):
    (tmp_path / "1").write_bytes(instance(8, study=HERE))
    page = open_page(nodes[0], "/upload", role="staff")
    page.route("**/upload/file*", lambda route: route.fulfill(body="{"))  # it breaks off
    page.locator("input[multiple]").set_input_files(tmp_path / "1")
    page.get_by_text("1 file did not reach the node.").wait_for()


def test_viewers_only_look(nodes, open_page):
    page = open_page(nodes[0], "/studies", role="viewer")
    page.get_by_role("checkbox").first.check()
    assert not page.get_by_role("button", name="Fetch here").count()
    refused = page.request.post("/studies/fetch", form={"study": THERE})
    assert refused.status == 403
