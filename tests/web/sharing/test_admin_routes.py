"""Links are made for studies that are here, at a meeting place that the clinic trusts."""

import json
import re

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.dataset.attributes import PATIENT_ID, Level
from meshpacs.query.query import Query
from meshpacs.web.sharing.admin_routes import ShareBody, ShareRequests
from meshpacs.web.sharing.shares import Shares
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.whole_nodes import local_mesh
from tests.waiting import until

PLACE = "https://images.example.org"


def _set(node, **values):
    text = node.home.config.read_text("utf-8")
    for key, value in values.items():
        text = re.sub(f"(?m)^{key} = .*", f"{key} = {json.dumps(value)}", text)
    node.home.config.write_text(text, "utf-8")


@pytest.fixture
async def mesh(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        yield mesh


async def _clinic(mesh, **config):
    """A clinic with one study."""
    node = mesh.new_node("Nord")
    node.found_mesh()
    _set(node, **config)
    await node.start()
    await node.take_in(mesh.folder / "files", {"1": instance(1)})
    shares = Shares(node.home.shares_file, node.service.node)
    return node, ShareRequests(node.service, shares)


async def test_a_clinic_can_be_its_own_meeting_place(mesh):
    _, requests = await _clinic(mesh, meeting_place=f"{PLACE}/")
    shared = await requests.add(ShareBody(STUDY, code=True, uses=2))
    assert shared["link"].startswith(f"{PLACE}/s#")
    assert re.fullmatch("[0-9]{4}", shared["code"])
    assert (shared["state"], shared["uses"], shared["opened_us"]) == ("open", 2, [])


async def test_another_meeting_place_must_be_chosen(mesh):
    node, requests = await _clinic(mesh)
    with pytest.raises(LocalFault, match="No clinic"):
        await requests.add(ShareBody(STUDY))
    other = mesh.new_node("Ost")
    await other.join(await node.invite())
    _set(other, meeting_place=PLACE)
    await other.start()
    await until(lambda: any(m.meeting_place for m in node.context.roster.members().values()))
    with pytest.raises(LocalFault, match="Choose") as fault:
        await requests.add(ShareBody(STUDY))
    assert f"Ost ({PLACE})" in fault.value.mend
    for through in ("Ost", " ost"):
        shared = await requests.add(ShareBody(STUDY, through=through))
        assert shared["link"].startswith(PLACE)


@pytest.mark.parametrize(
    "body",
    [
        ShareBody("Meier"), ShareBody("1.2.3"), ShareBody(STUDY, series=("1.2.3",)),
        ShareBody(STUDY, uses=-1), ShareBody(STUDY, for_s=0), ShareBody(STUDY, through="West"),
    ],
)  # fmt: skip
async def test_what_cannot_be_shared_is_refused(mesh, body):
    _, requests = await _clinic(mesh, meeting_place=PLACE)
    with pytest.raises(LocalFault):
        await requests.add(body)


async def test_a_restricted_patient_is_not_shared(mesh):
    node, requests = await _clinic(mesh, meeting_place=PLACE, issuer="NORD")
    await requests.add(ShareBody(STUDY))
    await node.service.restrictions.restrict("7")
    with pytest.raises(LocalFault, match="patient does not want"):
        await requests.add(ShareBody(STUDY))
    assert [link["state"] for link in await requests.all()] == ["revoked"]


async def test_what_an_emergency_has_opened_is_not_shared(mesh):
    node, _ = await _clinic(mesh)
    other = await mesh.member("Ost", node, sharing_meeting_place=PLACE)
    await node.service.restrictions.restrict("7")
    patient = Query(Level.STUDY, ((PATIENT_ID, ("7",)),))
    await other.service.emergencies.declare([patient], "unconscious")
    await other.fetch(STUDY)
    shares = Shares(other.home.shares_file, other.service.node)
    with pytest.raises(LocalFault, match="patient does not want"):
        await ShareRequests(other.service, shares).add(ShareBody(STUDY))


async def test_sharing_and_revoking_are_in_the_audit_log(mesh):
    node, requests = await _clinic(mesh, meeting_place=PLACE)
    shared = await requests.add(ShareBody(STUDY))
    await requests.revoke(shared["id"])
    details = [access.detail for access in await node.service.audit.who("", STUDY)]
    assert details == [f"shared by link {shared['id']}", f"revoked the link {shared['id']}"]
