"""`meshpacs restrict` says whose studies stay here and who may still have copies; emergencies."""

import json
from dataclasses import dataclass, field

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import replace
from meshpacs.node.restrictions.emergencies import EmergencyView
from meshpacs.node.restrictions.views import MovedStudy, RestrictionView
from tests.cli.served_node import served
from tests.node.fake_node_service import FakeNodeService

VIEW = RestrictionView(
    "4711",
    "",
    "Eva",
    0,
    True,
    ("Roe^Jane",),
    2,
    ("Sued",),
    (),
    (),
)


class FakeRestrictions:
    """Restricts one patient."""

    view = VIEW

    async def restrict(self, _patient: str) -> RestrictionView:
        return self.view

    async def lift(self, patient: str) -> RestrictionView:
        if patient != "4711":
            raise LocalFault("The patient is not restricted.")
        return replace(self.view, restricted=False, hidden=())

    async def all(self) -> tuple[RestrictionView, ...]:
        return (self.view,) if self.view.restricted else ()


class FakeEmergencies:
    """Remembers the reasons, and opens two studies."""

    view = EmergencyView(2, 1_800_000_000_000_000, unclear=False, silent=("West",))

    def __init__(self) -> None:
        self.reasons: list[str] = []

    async def declare(self, _query: object, reason: str) -> EmergencyView:
        self.reasons.append(reason)
        return self.view


@dataclass
class Node(FakeNodeService):
    restrictions: FakeRestrictions = field(default_factory=FakeRestrictions)
    emergencies: FakeEmergencies = field(default_factory=FakeEmergencies)


@pytest.fixture
def fake():
    return Node()


@pytest.fixture
def node(tmp_path, fake):
    with served(tmp_path / "home", fake) as running:
        yield running


def test_a_person_sees_whose_studies_stay_here_and_who_has_hidden_copies(node):
    done = node.run("restrict", "4711")
    assert "The studies of 4711 (Roe, Jane) stay inside this clinic: 2 studies." in done.stdout
    assert "Copies hidden at Sued." in done.stdout
    assert done.return_value == 0
    assert "1970-01-01 by Eva" in node.run("restrict", "--list").stdout
    (listed,) = json.loads(node.run("restrict", "--list", "--json").stdout)["patients"]
    assert (listed["number"], listed["hidden"]) == ("4711", ["Sued"])
    off = node.run("restrict", "4711", "--off")
    assert "Other clinics can find and keep the studies of 4711 (Roe, Jane) again" in off.stdout


def test_the_exit_code_says_that_a_clinic_may_still_have_copies(node, fake):
    for view, words in (
        (replace(VIEW, waiting=("Ost",)), "No answer yet from Ost."),
        (replace(VIEW, unsupporting=("Alt",)), "The version at Alt is too old"),
        (replace(VIEW, other_owners=("Ost",)), "still shown, by Ost. Ask them to restrict"),
        (replace(VIEW, former_owners=("Alt",)), "meshpacs handover OLD --to NEW\n"),
    ):
        fake.restrictions.view = view
        done = node.run("restrict", "4711")
        assert done.return_value == 1
        assert words in done.stdout
        assert "stay inside" not in done.stdout


def test_linked_ids_moved_studies_and_deleted_copies_are_named(node, fake):
    fake.restrictions.view = replace(
        VIEW,
        linked=("K88^^^HOSPITAL",),
        moved=(MovedStudy("1.2.3", "04711"),),
        deleted=("Sued",),
        absent=1,
        absent_studies=("1.2.4",),
        unheard=("Ost",),
        restricting_owners=("West",),
    )
    assert node.run("restrict", "4711").stdout.splitlines() == [
        (
            "The studies of 4711 (Roe, Jane) are restricted, but may be shown elsewhere: 1 study "
            "in its archive."
        ),
        "  This includes the linked Patient IDs: K88^^^HOSPITAL.",
        "  Not in this archive, and restricted wherever a copy turns up: 1.2.4.",
        (
            "  The study 1.2.3 has the Patient ID 04711 now. If that is another person: "
            f"`meshpacs restrict 04711 --off --home {node.home.folder}`."
        ),
        "  Copies deleted at Sued.",
        "  No answer from Ost. Further studies of yours there are restricted once it answers.",
        "  Also received and restricted by West, whose users see them.",
    ]


def test_off_exits_with_1_if_another_restriction_covers_the_studies(node, fake):
    fake.restrictions.view = replace(VIEW, studies=0, still_restricted=("K88",))
    done = node.run("restrict", "4711", "--off")
    assert done.return_value == 1
    assert "Studies stay restricted under K88: `meshpacs restrict K88 --off --home " in done.stdout


def test_a_patient_id_is_not_doubted_while_a_clinic_has_not_answered(node, fake):
    fake.restrictions.view = replace(VIEW, studies=0, unheard=("Ost",))
    done = node.run("restrict", "4711")
    assert done.return_value == 1
    assert "No answer from Ost" in done.stdout
    assert "owns no study" not in done.stdout


def test_doubtful_numbers_are_pointed_out(node, fake):
    fake.restrictions.view = replace(VIEW, patient_names=("Doe^John", "Roe^Jane"))
    assert "add the issuer" in node.run("restrict", "4711").stdout
    fake.restrictions.view = replace(VIEW, patient_names=(), studies=0)
    assert "owns no study with this Patient ID." in node.run("restrict", "4711").stdout
    fake.restrictions.view = replace(VIEW, studies=0, foreign_owners=("West",))
    assert "owned by West are still shown" in node.run("restrict", "4711").stdout
    fake.restrictions.view = replace(VIEW, restricted=False)
    assert "This clinic has restricted no patient." in node.run("restrict", "--list").stdout
    assert "Give a Patient ID" in str(node.run("restrict").exception)


@pytest.mark.parametrize("command", [("find", "PatientID=4711"), ("fetch", "1.2.3")])
def test_an_emergency_has_a_reason_and_says_what_it_has_opened(node, fake, command):
    done = node.run(*command, "--emergency", "an accident")
    assert "2 restricted studies opened until 2027-01-15" in done.stderr
    assert "No answer from West." in done.stderr
    fake.emergencies.view = EmergencyView(0, 0, unclear=True, silent=())
    assert "Add the birth date." in node.run(*command, "--emergency", "an accident").stderr
    assert fake.emergencies.reasons == ["an accident"] * 2
