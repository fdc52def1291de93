"""Searches as viewers send them, at whole nodes."""

import sqlite3
from contextlib import closing

import pytest
import trio
from pydicom.dataset import Dataset
from pynetdicom import AE
from pynetdicom.pdu_primitives import SOPClassExtendedNegotiation

from meshpacs.archive.index.instance_header import pack, unpack
from meshpacs.archive.versions import reindexing
from meshpacs.dataset.attributes import ANIMAL_OWNER, TIMEZONE_OFFSET, Level
from meshpacs.dataset.uids import STUDY_ROOT_FIND
from meshpacs.query.parser import parse_query
from meshpacs.web.dicomweb.app import dicomweb_app
from tests.dataset.small_files import instance
from tests.dicom.running_server import running_server
from tests.node.whole_nodes import local_mesh
from tests.web.asgi_client import ask
from tests.web.known_callers import callers_with_token

ZONE, OWNER = "00080201", "00102297"


def dog(study, owner, series=1, **values):
    uid = f"{study}.{series}"
    values |= {"PatientID": study, "PatientName": "Rex", "ResponsiblePerson": owner}
    return instance(f"{uid}.1", study=study, series=uid, SeriesDescription="hip", **values)


@pytest.fixture
async def node(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        files = (
            dog("1.1", "Muster^Eva", TimezoneOffsetFromUTC="-0500"),
            dog("1.2", "Obermuster^Bela"),
            dog("1.1", "Muster^Eva", series=2),
        )
        for number, file in enumerate(files):
            await node.take_in(tmp_path / f"in{number}", {"1": file})
        yield node


@pytest.fixture
def search(node, tmp_path):
    callers, token = callers_with_token(tmp_path / "web", "viewer")

    async def values(path, tag="0020000D"):
        app, headers = dicomweb_app(node.service, callers), {"authorization": f"Bearer {token}"}
        answer = await ask(app, "GET", f"/dicomweb{path}", headers=headers)
        assert "warning" not in answer.headers
        return [each.get(tag, {}).get("Value", [None])[0] for each in answer.json]

    return values


async def test_an_animal_is_found_by_its_owner_and_fuzzily_on_request(node, search):
    assert await search("/studies?ResponsiblePerson=M*", OWNER) == [{"Alphabetic": "Muster^Eva"}]
    assert await search("/studies?ResponsiblePerson=muster") == []
    assert await search("/studies?ResponsiblePerson=muster&fuzzymatching=true") == ["1.1"]

    def find(port):
        ae, fuzzy, keys = AE(), SOPClassExtendedNegotiation(), Dataset()
        ae.add_requested_context(STUDY_ROOT_FIND)
        fuzzy.sop_class_uid = STUDY_ROOT_FIND
        fuzzy.service_class_application_information = b"\0\0\1"
        keys.QueryRetrieveLevel, keys.ResponsiblePerson = "STUDY", "muster"
        keys.TimezoneOffsetFromUTC = ""
        association = ae.associate("127.0.0.1", port, ae_title="MESHPACS", ext_neg=[fuzzy])
        assert association.acceptor.sop_class_extended == {STUDY_ROOT_FIND: b"\0\0\1"}
        found = list(association.send_c_find(keys, STUDY_ROOT_FIND))[:-1]
        association.release()
        return [(each.StudyInstanceUID, each.TimezoneOffsetFromUTC) for _, each in found]

    async with running_server(node.service) as server:
        assert await trio.to_thread.run_sync(find, server.port) == [("1.1", "-0500")]


async def test_a_match_has_its_own_time_zone_and_the_levels_that_its_address_lacks(search):
    assert await search("/studies?TimezoneOffsetFromUTC=%2B0100", ZONE) == ["-0500", None]
    for level in ("series", "instances"):
        assert await search(f"/studies/1.1/{level}", ZONE) == ["-0500", None]
        assert await search(f"/studies/1.1/{level}", "0008103E") == ["hip", "hip"]
        assert await search(f"/studies/1.2/{level}", "00100020") == [None]
    assert await search("/studies/1.1/series/1.1.1/instances", "0008103E") == [None]


async def test_the_studies_of_an_earlier_release_get_the_new_attributes(node, search, monkeypatch):
    await node.stop()
    with closing(sqlite3.connect(node.home.archive / "index.sqlite")) as con, con:
        new = {*ANIMAL_OWNER, TIMEZONE_OFFSET}
        con.create_function(
            "old", 1, lambda packed: pack({t: v for t, v in unpack(packed).items() if t not in new})
        )
        for table in ("patients", "studies", "series"):
            con.execute(f"UPDATE {table} SET record = old(record)")
        con.execute("DELETE FROM facts WHERE name = 'unfilled'")
    monkeypatch.setattr(reindexing, "FILLED_AT_ONCE", 1)
    await node.start()
    query = parse_query(["ResponsiblePerson=*muster*"], Level.PATIENT)
    with trio.fail_after(30):
        while len((await node.find(query, local_only=True)).matches) < 2:
            await trio.sleep(0.05)
    assert await search("/studies?ResponsiblePerson=M*", ZONE) == ["-0500"]
    assert await search("/studies/1.1/series", ZONE) == ["-0500", None]
    assert not node.context.archive.fill_new_attributes()


@pytest.mark.parametrize("asker", ["the only member", "the holder", "another clinic"])
async def test_a_search_by_owner_says_that_older_studies_are_not_indexed_yet(tmp_path, asker):
    def comment(port):
        ae, keys = AE(), Dataset()
        ae.add_requested_context(STUDY_ROOT_FIND)
        keys.QueryRetrieveLevel, keys.ResponsiblePerson = "STUDY", "X*"
        association = ae.associate("127.0.0.1", port, ae_title="MESHPACS")
        ((final, _),) = association.send_c_find(keys, STUDY_ROOT_FIND)
        association.release()
        return final.Status, final.ErrorComment

    async def warning(key):
        answer = await ask(app, "GET", f"/dicomweb/studies?{key}=X*", headers=headers)
        return answer.headers.get("warning", "")

    callers, token = callers_with_token(tmp_path / "web", "viewer")
    async with local_mesh(tmp_path) as mesh:
        holder = await mesh.founder()
        other = holder if asker == "the only member" else await mesh.member("Süd", holder)
        await holder.take_in(tmp_path / "in", {"1": dog("1.1", "Muster^Eva")})
        with closing(sqlite3.connect(holder.home.archive / "index.sqlite")) as con, con:
            con.execute("UPDATE facts SET value = 1 WHERE name = 'unfilled'")
        service = (holder if asker == "the holder" else other).service
        app, headers = dicomweb_app(service, callers), {"authorization": f"Bearer {token}"}
        assert "still being indexed" in await warning("ResponsiblePerson")
        assert not await warning("PatientName")
        async with running_server(service) as server:
            found = await trio.to_thread.run_sync(comment, server.port)
        assert found == (0, "OLDER STUDIES MAY BE MISSING")
        assert holder.context.archive.count_unfilled(["1.1"]) == 0  # a withheld one is not counted
        assert holder.context.archive.fill_new_attributes()
        assert not await warning("ResponsiblePerson")
