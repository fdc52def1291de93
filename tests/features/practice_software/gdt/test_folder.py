"""GDT files make entries, open patients and get results, or are refused with a reason."""

import random
import re
import sys

import pytest

from meshpacs.common import workers
from meshpacs.features.practice_software.gdt import folder
from meshpacs.features.practice_software.gdt.records import Extent, Field, extent_of, read_records
from meshpacs.web.app import web_app
from tests.features.practice_software.results.practice import gdt_fields, gdt_file, practice_at
from tests.web.page.browser import Browser

CLEAN = gdt_file()


@pytest.fixture
async def practice(tmp_path, monkeypatch):
    monkeypatch.setattr(workers, "LEAST_PAUSE_S", 0)
    monkeypatch.setattr(folder, "UNCHANGED_S", dict.fromkeys(Extent, 0))
    async with practice_at(tmp_path) as practice:
        yield practice


def names(practice):
    return sorted(each.name for each in practice.folder.iterdir())


async def refused(practice):
    return [each.reason for each in await practice.node.service.practice_store.refused.waiting()]


@pytest.mark.parametrize("stated", [None, "1", "2", "3", "9"])
@pytest.mark.parametrize("charset", ["cp437", "cp1252", "utf-8"])
def test_umlauts_are_read_whatever_character_set_is_stated(charset, stated):
    for name in ("Müller", "Jäger", "Größe", "Öztürk", "André"):
        (record,) = read_records(gdt_file(charset=charset, f9206=stated, f3101=name))
        assert record[Field.FAMILY_NAME] == name


def test_no_beginning_of_a_file_counts_as_whole():
    assert extent_of(CLEAN) is Extent.WHOLE
    assert Extent.WHOLE not in {extent_of(CLEAN[:end]) for end in range(len(CLEAN) - 2)}


async def test_every_spelling_of_a_request_makes_the_same_one_entry(practice):
    for data in (
        CLEAN, CLEAN.replace(b"\r", b""), CLEAN.replace(b"\n", b""), CLEAN.strip(),
        b"\r\n" + CLEAN + b"\r\n\x1a", re.sub(rb"(?m)^...", b"000", CLEAN),
        CLEAN.replace(b"810000", b"810009"), b"\xef\xbb\xbf" + gdt_file(charset="utf-8"),
        gdt_file(f9206="1", f3101="M}ller"), gdt_file(f3103="19700131", f3110="w"),
    ):  # fmt: skip
        (entry,) = await practice.write(data, written_s=1000)
        values = entry.patient_name, entry.birth_date, entry.sex, entry.modality, entry.issuer
        assert values == ("Müller^Eva", "19700131", "F", "US", "NORD")
        assert names(practice) == await refused(practice) == []


async def test_a_repeated_request_is_a_second_examination_unless_it_is_a_double_click(practice):
    for written_s, count in ((1000, 1), (1001, 1), (1010, 2), (1011, 2), (1000, 2)):
        assert len(await practice.write(CLEAN, written_s=written_s)) == count
    assert len(await practice.write(CLEAN, "SONOEDV1.001", 1000)) == 3
    entries = await practice.write(CLEAN * 2, written_s=2000)
    assert len({entry.accession for entry in entries}) == 5


async def test_a_half_written_file_waits_and_blocks_no_other(practice):
    folder.UNCHANGED_S[Extent.SHORT] = 600
    assert await practice.write(CLEAN[:-20]) == []
    assert len(await practice.write(gdt_file(f3000="8"), "SONOEDV2.GDT")) == 1
    assert names(practice) == ["SONOEDV1.GDT"]
    assert len(await practice.write(CLEAN)) == 2


async def test_an_unusable_file_waits_for_staff_with_its_reason(practice):
    for data, reason in (
        (b"", "does not begin with field 8000"),
        (CLEAN + b"hello\r\n", "Line 12"),
        (CLEAN[:-5], "ends within a line"),
        (CLEAN.partition(b"0173103")[0], "Field 3103 is missing"),
        (CLEAN + b"01030008\r\n", "two Patient IDs"),
        (gdt_file(f3000=None), "Field 3000 is missing"),
        (gdt_file(f3103="31021970"), "Field 3103: "),
        (gdt_file("6100"), "Field 8000"),
        (CLEAN * 101, "100 records"),
        (CLEAN * 1000, "99999 bytes"),
    ):
        assert await practice.write(data) == names(practice) == []
        assert reason in (await refused(practice))[-1]
    assert len(await practice.write(gdt_file(f3101=None) + CLEAN)) == 1


async def test_a_request_can_be_retried_when_the_worklist_has_room(practice, monkeypatch):
    store = practice.node.service.practice_store
    with monkeypatch.context() as patch:
        patch.setattr("meshpacs.dicom.scp.worklist_entries.MAX_SCHEDULED_ENTRIES", 0)
        assert await practice.write(CLEAN) == []
    await store.refused.retry((await store.refused.waiting())[0].name)
    assert [each.details["file"] for each in await store.orders.standing()] == ["EDV1SONO.GDT"]


async def test_patient_data_updates_entries_and_only_proposes_to_correct_studies(practice):
    await practice.write(CLEAN)
    await practice.store("1.2.3")
    (entry,) = await practice.write(gdt_file("6301", f3100="von", f3101="A^B|<b>"))
    (proposal,) = await practice.node.service.practice_store.changes.proposals()
    assert entry.patient_name == proposal.new.patient_name == "von A B|<b>^Eva"


async def test_only_requests_for_the_listed_devices_are_taken(practice):
    await practice.set({"gdt.devices": ("roe=DX",)})
    await practice.write(CLEAN, "EKG1EDV1.GDT")
    await practice.write(CLEAN, "ROE.txt")
    await practice.write(b"part of an archive", "ROE.001")
    await practice.write(gdt_file("6310"), "ROEX.GDT")
    assert [each.modality for each in await practice.write(CLEAN, "RoeEdv1.gdt")] == ["DX"]
    assert names(practice) == ["EKG1EDV1.GDT", "ROE.001", "ROE.txt", "ROEX.GDT"]


async def test_results_answer_in_the_manner_of_the_request_and_overwrite_nothing(practice):
    practice.folder.chmod(0o770)
    (entry,) = await practice.write(CLEAN)
    await practice.store("1.2.3", AccessionNumber=entry.accession, StudyDate="20260203")
    await practice.store("1.2.4")
    text = "a|^<b> ≠ 5 µm, Łódź\r\n01030008\n" + "wort " * 20
    await practice.node.service.reports.sign("1.2.3", text, signer="Dr. A")
    assert await practice.settle() == ["waiting"]
    file = practice.folder / "EDV1SONO.GDT"
    assert sys.platform == "win32" or file.stat().st_mode & 0o777 == 0o660
    fields = gdt_fields(file.read_bytes())
    assert [fields[each][0] for each in (8000, 8315, 8316, 9206, 3101, 3103, 8402, 6200)] == [
        "6310", "PRAXIS", "SONO_1", "2", "Müller", "31011970", "SONO01", "03022026",
    ]  # fmt: skip
    assert fields[6305][0].endswith("&studyUID=1.2.3")
    file.unlink()
    assert await practice.settle() == []
    fields = gdt_fields(file.read_bytes())
    assert fields[6220][1:4] == ["a|^<b> != 5 µm, Lódz", "01030008", " ".join(["wort"] * 12)]


async def test_a_result_names_a_second_owner_that_does_not_answer(practice, monkeypatch):
    async def ask(_study_uid):
        return ("Sued",)

    reports = practice.node.service.reports
    monkeypatch.setattr(reports.absent_owners, "ask", ask)
    (entry,) = await practice.write(CLEAN)
    await practice.store("1.2.3", AccessionNumber=entry.accession)
    await reports.sign("1.2.3", "Fine.", signer="Dr. A")
    await practice.settle()
    (file := practice.folder / "EDV1SONO.GDT").unlink()
    await practice.settle()
    assert gdt_fields(file.read_bytes())[6220][2].startswith("Keine Antwort von Sued.")


async def test_counted_results_wait_while_the_folder_is_absent(practice, tmp_path):
    (entry,) = await practice.write(gdt_file(charset="utf-8"), "SONO_PRAXIS.017")
    practice.folder.rmdir()
    await practice.store("1.2.3", AccessionNumber=entry.accession)
    await practice.node.service.reports.sign("1.2.3", "Fine.", signer="Dr. A")
    assert await practice.settle() == ["waiting"] * 2
    await practice.gdt.worker.catch_up()
    assert "The GDT folder" in str(await practice.node.context.checks.run())
    await practice.set({"gdt.results_folder": str(tmp_path)})
    await practice.settle()
    assert gdt_fields((tmp_path / "PRAXIS_SONO.002").read_bytes(), "cp1252")[3101] == ["Müller"]


async def test_a_request_to_show_opens_its_workstations_patient_after_a_sign_in(
    practice, tmp_path, monkeypatch
):
    await practice.store("1.2.3")
    person = Browser(practice.node.service, tmp_path)
    person.app = web_app(practice.node.service, person.callers)
    await practice.write(gdt_file("6311", f3101="Anders", f3103="01011990"), "SONOEDV2.GDT")
    assert await practice.write(gdt_file("6311", f3101=None, f3102=None, f3103=None)) == []
    assert b"Several workstations" in (await person.get("/gdt/show")).body
    address = (await person.get("/gdt/show?from=edv1")).headers["location"]
    assert (await person.get(address)).headers["location"].startswith("/sign-in")
    await person.sign_in()
    assert (await person.get(address)).headers["location"] == "/patients/1.2.3"
    address = (await person.get("/gdt/show")).headers["location"]
    assert b"Another patient" in (await person.get(address)).body
    monkeypatch.setattr(folder, "SHOW_WAIT_S", 0.05)
    assert b"has not asked" in (await person.get("/gdt/show")).body


@pytest.mark.expensive
async def test_each_mutated_file_is_applied_or_refused(practice):
    choose, store = random.Random(3), practice.node.service.practice_store
    pieces = [b"", b"\r\n", b"^", b"\\", b"=", b"<b>", b"\0", b"9" * 900, b"\xc2\xb2", CLEAN]
    for _ in range(500):
        data = bytearray(gdt_file(choose.choice(["6301", "6302", "6311"])))
        for _ in range(choose.randint(1, 3)):
            at = choose.randrange(11, len(data))
            data[at : at + choose.randrange(4)] = choose.choice([*pieces, choose.randbytes(2)])
        (practice.folder / "SONOEDV1.GDT").write_bytes(data)
        await practice.gdt.worker.catch_up()
        assert names(practice) == [], data
    assert await store.orders.standing()
    assert len({*await refused(practice)}) > 10


async def test_requests_for_two_tests_are_two_entries(tmp_path):
    async with practice_at(tmp_path) as practice:
        await practice.write(gdt_file(f8410="KNIE_LI"))
        entries = await practice.write(gdt_file(f8410="KNIE_RE"))
    assert {each.description for each in entries} == {"SONO01 KNIE_LI", "SONO01 KNIE_RE"}


@pytest.mark.parametrize(
    ("name", "charset"),
    [("Šimek", "cp1252"), ("Miloš", "cp1252"), ("Übel", "cp437"), ("Lefèvre", "cp437")],
)
def test_the_case_of_a_letter_tells_its_character_set(name, charset):
    (record,) = read_records(gdt_file(charset=charset, f3101=name))
    assert record.fields["3101"] == name
