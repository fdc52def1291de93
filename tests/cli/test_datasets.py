"""`meshpacs label`, `collection export` and `collection verify`, with whole nodes."""

import csv
import json
from hashlib import sha256

import pytest

from meshpacs.common.errors import Unavailable
from meshpacs.common.patient_id import PatientId
from meshpacs.features.research.collections.documents import OfferedStudy
from meshpacs.features.research.datasets import folder as files
from meshpacs.features.research.datasets.lists import united
from tests.cli.installed_program import meshpacs
from tests.features.research.collections.lab import ct, research, store
from tests.features.research.datasets.laboratory import commands, released, segmentation, stow
from tests.web.page.browser import Browser


@pytest.fixture
async def found(tmp_path):
    async with research(tmp_path, released=True) as found, commands(found.lab) as run:
        yield Laboratory(found, run, tmp_path / "data")


class Laboratory:
    def __init__(self, found, run, folder):
        self.nodes, self.run, self.folder = found, run, folder

    async def export(self, folder=None):
        return await self.run("collection", "export", "lungs", folder or self.folder, "--json")

    async def findings(self):
        done = await self.run("collection", "verify", self.folder, "--json")
        keys = ("missing", "changed", "extra", "not_as_signed", "absent", "withdrawn")
        found = {key: done.json[key] for key in keys if done.json[key]}
        assert done.code == bool(found)
        return found

    async def labels(self):
        return (await self.run("label", "lungs", "--json")).json["labels"]

    async def opt_out(self):
        await self.nodes.north.service.collections.opt_out(PatientId("ID77A", "NORTH"))
        await self.nodes.settled(self.nodes.north)


def contents(folder):
    return {str(f.relative_to(folder)): f.read_bytes() for f in folder.rglob("*") if f.is_file()}


@pytest.mark.expensive
async def test_labels_are_set_whole_or_not_at_all_and_go_with_their_study(found, tmp_path):
    (_, one), (_, two), table = released(found.nodes, 1), released(found.nodes, 2), tmp_path / "t"
    await found.run("label", "lungs", one, "Side=left", "size=1")
    assert "the same key" in (await found.run("label", "lungs", one, "a/b=1", "A.b=2")).err
    await found.run("label", "lungs", one, "--remove", "size")
    table.write_text(f"series_uid;side\n{two};right\n1.2.3;left\n")
    refused = await found.run("label", "lungs", "--from", table)
    assert (refused.code != 0, "1.2.3" in refused.err) == (True, True)
    assert await found.labels() == {one: {"side": "left"}}
    table.write_text(f"series_uid;side\n{two};right\n{one};\n")
    assert "1 changed" in (await found.run("label", "lungs", "--from", table)).out
    await found.opt_out()
    assert await found.labels() == {two: {"side": "right"}}
    rows = found.nodes.lab.service.collections.store.do
    assert await rows(lambda con: con.execute("SELECT count(*) FROM labels").fetchone()) == (1,)


@pytest.mark.expensive
async def test_the_node_reads_a_table_of_40_000_rows_and_a_larger_one_is_refused(
    found, tmp_path, monkeypatch
):
    rows = (f"2.25.{10**38 + number},{'a long finding ' * 5},x\n" for number in range(40_000))
    (table := tmp_path / "t").write_text("series_uid,finding,ER+\n# checked\n" + "".join(rows))
    told = (await found.run("label", "lungs", "--from", table)).err
    assert all(each in told for each in ("(+39990)", "Read ER+ as er_plus.", "line 2"))
    monkeypatch.setattr("meshpacs.admin_client.transport.MAX_ADMIN_BODY_BYTES", 1_000_000)
    assert "Split the table" in (await found.run("label", "lungs", "--from", table)).err


@pytest.mark.expensive
async def test_a_replaced_study_keeps_its_labels_and_is_replaced_in_the_export(found):
    _, series = released(found.nodes, 1)
    await found.run("label", "lungs", series, "side=left")
    await found.export()
    larger = (ct(1, "A", image=number, IssuerOfPatientID="NORTH") for number in (3, 4, 5))
    await store(found.nodes.south, *larger)
    await found.nodes.release(found.nodes.south)
    assert await found.labels() == {series: {"side": "left"}}
    done = (await found.export()).json
    assert (done["written"], done["removed"], await found.findings()) == (3, 2, {})


@pytest.mark.expensive
async def test_an_export_is_repeatable_has_no_identifier_and_needs_no_node(found, tmp_path):
    study, series = released(found.nodes, 1)
    browser = Browser(found.nodes.lab.service, tmp_path / "web")
    await browser.sign_in()
    await stow(browser, segmentation(study, series))
    await found.run("label", "lungs", series, "note==1+1")
    assert (await found.export()).json["files"] == 5
    await found.export(tmp_path / "second")
    written = contents(found.folder)
    assert written == contents(tmp_path / "second")
    key = found.nodes.at(found.nodes.north).state.key
    for secret in (key, key.hex().encode(), b"Hidden", b"ID77", b"1.2.826.0.1.1", b"20200304"):
        assert not any(secret in file for file in written.values())

    rows = list(csv.DictReader(written["series.csv"].decode("utf-8-sig").splitlines()))
    row = next(each for each in rows if each["series_uid"] == series)
    assert (row["clinic"], row["slice_thickness"], row["note"]) == ("North", "1", "'=1+1")
    listed = json.loads(written["datalist.json"])[row["split"]]
    item = next(each for each in listed if each["image"] == row["path"])
    assert (item["labels"], item["segmentation"] in written) == ({"note": "=1+1"}, True)
    again = await found.run("label", "lungs", "--from", found.folder / "series.csv")
    assert (again.out, again.err) == ("1 label of 1 series: 0 changed.\n", "")

    alone = meshpacs(tmp_path / "no home", "collection", "verify", str(found.folder))
    assert (alone.code, "Withdrawals were not checked" in alone.out) == (0, True)
    assert found.nodes.south.context.node.hex() in alone.out


@pytest.mark.expensive
async def test_verify_names_what_differs_also_if_the_digests_were_written_anew(found):
    await found.export()
    first, second, *_ = sorted(path for path in contents(found.folder) if path.endswith(".dcm"))
    file, sums = found.folder / first, found.folder / "SHA256SUMS"
    before = file.read_bytes()
    file.write_bytes(before[:-1] + b"\1")
    (found.folder / "notes.txt").touch()
    study = first.rsplit("/", 2)[0]
    expected = {"extra": ["notes.txt"], "not_as_signed": [study]}
    assert await found.findings() == expected | {"changed": [first]}
    old, new = (sha256(each).hexdigest() for each in (before, file.read_bytes()))
    sums.write_text(sums.read_text().replace(old, new))
    assert await found.findings() == expected
    (found.folder / second).unlink()
    assert (await found.findings())["missing"] == [second]
    assert (await found.export()).json["written"] == 2
    assert await found.findings() == {"extra": ["notes.txt"]}
    release = next(found.folder.glob("signed/release-*"))
    release.write_bytes(release.read_bytes().replace(b"th", b"TH", 1))
    assert "invalid" in (await found.run("collection", "verify", found.folder)).err


@pytest.mark.expensive
async def test_another_export_removes_what_was_withdrawn_and_nothing_of_the_users(found):
    await found.export()
    study, _ = released(found.nodes, 1)
    (own := next(found.folder.glob(f"images/*/{study}")) / "volume.nii").touch()
    (found.folder / "series.csv").write_text("edited")
    await found.opt_out()
    assert (await found.findings())["withdrawn"] == [study]
    done = (await found.export()).json
    assert (done["removed"], done["written"]) == (2, 0)
    assert done["left_behind"] == [str(own.relative_to(found.folder))]
    assert (found.folder / done["set_aside"][0]).read_text() == "edited"
    assert await found.findings() == {"extra": [*done["left_behind"], *done["set_aside"]]}


@pytest.mark.expensive
async def test_a_study_that_the_node_lacks_is_named_and_its_exported_files_stay(found, tmp_path):
    await found.export()
    study, _ = released(found.nodes, 1)
    await found.nodes.north.stop()
    await found.nodes.at(found.nodes.lab).remove_study(study)
    done = await found.export()
    assert (done.code, done.json["not_fetched"], done.json["silent"]) == (1, [study], ["North"])
    assert await found.findings() == {}
    await found.export(tmp_path / "new")
    found.folder = tmp_path / "new"
    assert await found.findings() == {"absent": [study]}


@pytest.mark.expensive
async def test_an_interrupted_export_continues_and_knows_its_files(found, monkeypatch):
    def fail(*_):
        raise Unavailable("The disk is full.")

    with monkeypatch.context() as patched:
        patched.setattr(files, "_write_list", fail)
        assert (await found.export()).code
    assert "interrupted" in (await found.run("collection", "verify", found.folder)).err
    await found.opt_out()
    done = (await found.export()).json
    assert (done["written"], done["removed"], await found.findings()) == (0, 2, {})


@pytest.mark.expensive
async def test_an_export_overwrites_no_other_folder(found):
    found.folder.mkdir()
    (found.folder / "README.md").write_text("mine")
    assert "README.md exists" in (await found.export()).err
    assert contents(found.folder) == {"README.md": b"mine"}
    (found.folder / "README.md").unlink()
    await found.export()
    await found.nodes.ask("other")
    assert "No clinic has" in (await found.run("collection", "export", "other", found.folder)).err
    await found.nodes.release(found.nodes.north, "other")
    refused = await found.run("collection", "export", "other", found.folder)
    assert "another collection" in refused.err


def test_pseudonyms_that_are_linked_through_others_are_one_patient():
    links = {"D": ("C",), "B": ("A",), "C": ("B",), "E": ()}
    studies = [OfferedStudy("1.2", b"", 1, *each) for each in links.items()]
    assert united(studies) == dict.fromkeys("ABCD", "A") | {"E": "E"}
