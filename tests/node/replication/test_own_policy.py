"""A node runs the class that `copies.policy` names, and survives whatever that does."""

import pytest
import trio

from meshpacs.common.errors import LocalFault
from meshpacs.common.problems import Health
from meshpacs.mesh.replication.lru import CachedCopy
from meshpacs.mesh.replication.placement import Candidate
from meshpacs.mesh.replication.policy import POLICY, Study
from meshpacs.mesh.replication.presence import ALWAYS
from meshpacs.node.core.config_change import change_settings
from meshpacs.node.core.config_file import load_config
from meshpacs.node.replication import own_policy
from meshpacs.node.replication.own_policy import OwnPolicy
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.mesh.replication.mesh_of_tables import NORTH, SOUTH
from tests.node.replication.copying_nodes import eventually
from tests.node.replication.test_replicator import copied

pytestmark = pytest.mark.expensive

USED = Study(STUDY, demand=4.0, wanted=2, least=2, most=4, holders=(NORTH,))
HUB = Candidate(SOUTH, ALWAYS, 1000, 0)


def write(folder, body):
    """Write a class whose body is line 4, and return its name."""
    (folder / "mine.py").write_text(
        "import os, sys, time\nfrom meshpacs.mesh.replication.policy import Policy\n"
        f"class Mine(Policy):\n    {body}\n"
    )
    return "mine:Mine"


@pytest.fixture
def own(tmp_path, request):
    def make(body, name="mine:Mine"):
        write(tmp_path, body)
        policy = OwnPolicy(name, tmp_path)
        request.addfinalizer(policy.close)
        return policy

    return make


def test_every_method_answers_without_the_simulator_even_if_the_class_prints(own):
    policy = own("print('x', flush=True); gain_hours = 7; assert 'meshpacs_sim' not in sys.modules")
    hours = {NORTH: 1, SOUTH: ALWAYS}
    calls = {
        "wanted_copies": (USED,),
        "choose_partners": (NORTH, 1, hours),
        "place_copy": ([HUB], [], (), [1], 10),
        "extend_hours": (USED, [HUB], hours),
        "make_way": (USED, NORTH, [HUB], hours),
        "choose_surplus": (hours, 1, [], 1),
        "drop_order": ([CachedCopy(1, STUDY, 1)],),
    }
    for method, given in calls.items():
        assert getattr(policy, method)(*given) == getattr(POLICY, method)(*given)
    assert (policy.problem().level, policy.gain_hours) == (Health.FINE, 7)


@pytest.mark.parametrize(
    ("body", "cause"),
    [
        ("def wanted_copies(s, study): raise KeyError(study.uid)", "KeyError (mine.py:4)"),
        ("def wanted_copies(s, study): sys.exit(study.uid)", "SystemExit"),
        ("def wanted_copies(s, study): os._exit(0)", "ended during wanted_copies()"),
        ("def wanted_copies(s, study): return study", "a finite number"),
        ("def wanted_copies(s, study): return float('nan')", "a finite number"),
        ("import missing", "No module named 'missing'"),
        ("sys.exit()", "SystemExit"),
        ("def", "SyntaxError"),
        ("def wanted_copy(s, study): return 4", "Did you mean wanted_copies?"),
        ("gain_hours = None", "TypeError"),
    ],
)
def test_after_a_fault_the_default_answers_and_the_problem_names_no_study(own, body, cause):
    policy = own(body)
    assert [policy.wanted_copies(USED) for _ in range(2)] == [3, 3]
    assert policy.problem().level is Health.DEGRADED
    assert cause in policy.problem().what
    assert STUDY not in policy.problem().what


@pytest.mark.parametrize(
    ("limit", "body"),
    [("LOAD_S", "time.sleep(100)"), ("ANSWER_S", "def wanted_copies(*_): time.sleep(100)")],
)
def test_a_policy_that_hangs_is_ended(own, monkeypatch, limit, body):
    monkeypatch.setattr(own_policy, limit, 0.1)
    policy = own(body)
    assert policy.wanted_copies(USED) == 3
    assert "took too long" in policy.problem().what
    assert policy._process.returncode is not None


def test_only_a_policy_is_instantiated(own):
    policy = own("pass", "collections:Counter")
    policy.wanted_copies(USED)
    assert "not a subclass of Policy" in policy.problem().what


def test_a_policy_cannot_add_a_candidate(own):
    policy = own("def place_copy(s, c, *_): c.append(type(c[0])(b'x', 1, 99, 0)); return c[-1]")
    assert policy.place_copy([HUB], [], (), [1], 10) == HUB
    assert "one of the candidates" in policy.problem().what


async def follow(node, body):
    node.settings.copies_policy = write(node.folder, body)
    await eventually(node.copying.policy_problems)


@pytest.mark.parametrize("body", ["def place_copy(*_): pass", "def choose_partners(*_): return []"])
async def test_after_an_hour_the_default_places_a_needed_copy_at_an_allowed_member(
    copying_nodes, autojump_clock, body
):
    anna, *_ = nodes = await copying_nodes(4)
    anna.settings.copies_members = ("carl",)
    await follow(anna, body)
    anna.take(instance(1))
    await trio.sleep(1800)
    await nodes.restart(anna)
    await trio.sleep(600)
    anna.take(instance(2))
    await trio.sleep(1100)
    assert nodes.with_study() == ["anna"]
    await trio.sleep(400)
    assert nodes.with_study() == ["anna", "carl"]
    await anna.stop()


async def test_old_and_new_studies_get_the_wanted_copies_but_only_at_allowed_members(
    copying_nodes, autojump_clock
):
    anna, holder, (allowed, barred) = await copied(await copying_nodes(4))
    anna.settings.copies_members = (holder.name, allowed.name)
    await follow(anna, "def wanted_copies(*_): return 99")
    await eventually(lambda: anna.counted() == {STUDY: 3})
    anna.take(instance(1, study="1.2.9"))
    await trio.sleep(600)
    assert (anna.counted(), barred.counted()) == ({STUDY: 3, "1.2.9": 3}, {})
    await anna.stop()


async def test_copies_go_on_after_a_fault(copying_nodes, autojump_clock):
    anna, _ = await copying_nodes(2)
    await follow(anna, "def place_copy(*_): sys.exit()")
    anna.take(instance(1))
    await eventually(lambda: anna.counted() == {STUDY: 2}, hours=0.1)
    assert [each.level for each in anna.copying.policy_problems()] == [Health.DEGRADED]


@pytest.mark.parametrize(
    "values", [{"copies.policy": "mine:Mine"}, {"name": 'N"\ncopies.policy = "mine:Mine'}]
)
def test_a_change_of_settings_sets_no_policy_unless_its_caller_may(tmp_path, values):
    file = tmp_path / "config.toml"
    file.write_text('name = "North"\n')
    with pytest.raises(LocalFault, match=r"runs code|control character"):
        change_settings(file, values)
    assert file.read_text() == 'name = "North"\n'
    change_settings(file, {"copies.policy": "missing:Mine"}, may_set_policy=True)
    change_settings(file, {"copies.most": 5})
    assert load_config(file).copies_policy == "missing:Mine"
