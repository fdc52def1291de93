"""What needs a person is sent once, and again when it is over; a flapping line sends nothing."""

from unittest.mock import Mock

import pytest

from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.common.phrases import counted, joined, phrase
from meshpacs.common.problem_kinds import ProblemKind
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import replace
from meshpacs.node.core.config import Config
from meshpacs.node.core.config_file import parse_config
from meshpacs.node.replication.checks import _owed
from meshpacs.operation.health import notifier as notifications
from meshpacs.operation.health.clinic_views import ReportState
from meshpacs.operation.health.notifier import SETTLE_S, Notifier
from meshpacs.operation.health.views import HealthView
from tests.node.sample_views import COPIES
from tests.operation.health.sample_clinics import with_south

CONFIG = Config("Nord", notify_mail=("eva@example.org",), notify_webhook="http://127.0.0.1/x")


class Sink:
    """Takes what would be sent."""

    def __init__(self, monkeypatch, folder):
        self.sent = []
        self.file = folder / "notified.json"
        self.troubles = []
        self.config, self.view = CONFIG, with_south(ProblemKind.WORKER)
        monkeypatch.setattr(notifications, "send_mail", self.take)
        monkeypatch.setattr(notifications, "post_webhook", lambda *_: None)
        self.restart()

    def restart(self):
        self.notifier = Notifier(lambda: self.config, self.health, self.file, self.clinics)

    async def clinics(self):
        return self.view

    async def run_two_hours(self, view):
        self.view = view
        self.restart()
        for minute in range(120):
            await self.look(minute)

    async def health(self):
        return HealthView(Health.FINE, "Nord", tuple(self.troubles), ())

    def take(self, _config, new, over):
        self.sent.append(([t.what for t in new], [t.what for t in over]))

    async def look(self, minute, *whats):
        self.troubles = [Problem(Health.DEGRADED, what) for what in whats]
        await self.notifier.look(minute * 60.0)


async def test_a_trouble_that_lasts_is_sent_once_and_its_end_too(monkeypatch, tmp_path):
    sink = Sink(monkeypatch, tmp_path)
    for minute in range(30):
        await sink.look(minute, phrase("{n} studies have too few copies.", n=minute + 2))
    (only,) = sink.sent
    assert only == (["12 studies have too few copies."], [])
    for minute in range(30, 50):
        await sink.look(minute)
    assert sink.sent[1:] == [([], ["31 studies have too few copies."])]


async def test_clinics_whose_names_differ_by_a_number_have_troubles_of_their_own(
    monkeypatch, tmp_path
):
    sink = Sink(monkeypatch, tmp_path)
    for minute in range(60):
        absent = ["North 1", "North 2"][: 1 + minute // 30]
        await sink.look(
            minute,
            *(phrase("{name} is absent for {n} hours.", name=name, n=minute) for name in absent),
        )
    first, second = (new for new, _ in sink.sent)
    assert first == ["North 1 is absent for 10 hours."]
    assert second == ["North 2 is absent for 40 hours."]


async def test_machines_whose_titles_differ_by_a_number_have_troubles_of_their_own(
    monkeypatch, tmp_path
):
    sink = Sink(monkeypatch, tmp_path)
    whats = [
        phrase("{what} expires.", what=phrase("The key of {name}", name=f"CT{number}"))
        for number in (1, 2)
    ]
    for minute in range(30):
        await sink.look(minute, *whats)
    assert sink.sent == [(whats, [])]


@pytest.mark.parametrize(
    ("before", "after"),
    [
        [phrase("{name} is off. {error}", name="North 1", error=each) for each in ("A.", "B.")],
        [phrase("Damaged: {images}.", images=counted(n, "image", "images")) for n in (1, 2)],
        ("The disk is full.", joined("The disk is full.", "So is the other one.")),
        [
            _owed(replace(COPIES, **changed), (), alone=False, settled=True).what
            for changed in ({"owed": 1, "only_here": 0}, {"owed": 2, "only_here": 1, "least": 9})
        ],
    ],
)
async def test_a_trouble_whose_cause_or_extent_changes_is_not_sent_as_over(
    monkeypatch, tmp_path, before, after
):
    sink = Sink(monkeypatch, tmp_path)
    for minute in range(60):
        await sink.look(minute, before if minute < 30 else after)
    assert sink.sent == [([before], [])]


async def test_emergencies_of_two_people_are_two_troubles(monkeypatch, tmp_path):
    sink = Sink(monkeypatch, tmp_path)
    whats = [phrase("{person} has emergency access.", person=name) for name in ("Behn", "Voss")]
    for minute in range(30):
        await sink.look(minute, *whats)
    assert sink.sent == [(whats, [])]


async def test_a_restart_sends_nothing_again_and_the_end_of_a_trouble_once(monkeypatch, tmp_path):
    sink = Sink(monkeypatch, tmp_path)
    for day in range(3):
        for minute in range(day * 1440, day * 1440 + 90):
            await sink.look(minute, "3 studies have too few copies.", "North 1 is absent.")
        sink.restart()
    assert len(sink.sent) == 1
    # `health` reports some troubles only an hour after the start: silence before says nothing.
    for minute in range(9000, 9065):
        await sink.look(minute, "North 1 is absent.")
    assert len(sink.sent) == 1
    for minute in range(9065, 9100):
        await sink.look(minute, "North 1 is absent.")
    sink.restart()
    for minute in range(10000, 10090):
        await sink.look(minute, "North 1 is absent.")
    assert sink.sent[1:] == [([], ["3 studies have too few copies."])]


async def test_a_disk_that_takes_no_file_does_not_repeat_the_mail(monkeypatch, tmp_path):
    sink = Sink(monkeypatch, tmp_path / "missing")
    for minute in range(30):
        await sink.look(minute, "The disk is full.")
    assert sink.sent == [(["The disk is full."], [])]


async def test_a_damaged_file_of_what_was_sent_ends_nothing(monkeypatch, tmp_path):
    sink = Sink(monkeypatch, tmp_path)
    sink.file.write_bytes(b'[{"level": 1')
    for minute in range(30):
        await sink.look(minute, "The disk is full.")
    assert sink.sent == [(["The disk is full."], [])]


async def test_what_comes_and_goes_sends_nothing(monkeypatch, tmp_path):
    sink = Sink(monkeypatch, tmp_path)
    for minute in range(60):
        await sink.look(minute, *(["South cannot be reached."] if minute % 8 < 6 else []))
    assert sink.sent == []
    assert SETTLE_S == 600


async def test_who_got_the_mail_gets_it_once_also_if_the_webhook_fails(monkeypatch, tmp_path):
    sink = Sink(monkeypatch, tmp_path)

    def refuse(*_):
        raise Unavailable("The webhook has refused.")

    monkeypatch.setattr(notifications, "post_webhook", refuse)
    for minute in range(30):
        await sink.look(minute, "The disk is full.")
    assert sink.sent == [(["The disk is full."], [])]
    with pytest.raises(Unavailable, match="webhook"):
        await sink.notifier.send([])


async def test_what_cannot_be_sent_by_any_way_is_tried_again(monkeypatch, tmp_path):
    sink = Sink(monkeypatch, tmp_path)
    with monkeypatch.context() as broken:
        for name in ("send_mail", "post_webhook"):
            broken.setattr(notifications, name, Mock(side_effect=Unavailable("It has refused.")))
        await sink.look(0, "The disk is full.")
        with pytest.raises(Unavailable):
            await sink.look(10, "The disk is full.")
    await sink.look(11, "The disk is full.")
    assert sink.sent == [(["The disk is full."], [])]


async def test_a_channel_that_failed_is_reported_and_gets_what_it_missed(monkeypatch, tmp_path):
    sink = Sink(monkeypatch, tmp_path)
    post = Mock(side_effect=Unavailable("The webhook has refused: 503."))
    monkeypatch.setattr(notifications, "post_webhook", post)
    for minute in range(15):
        await sink.look(minute, "The disk is full.")
    (problem,) = sink.notifier.problems()
    assert problem.what == "An alert was not delivered. The webhook has refused: 503."
    post.reset_mock(side_effect=True)
    for minute in range(15, 20):
        await sink.look(minute, "The disk is full.")
    post.assert_called_once_with(CONFIG, tuple(sink.troubles), ())
    assert (len(sink.sent), [*sink.notifier.problems()]) == (1, [])


@pytest.mark.parametrize("remedy", ["time", "settings", "test"])
async def test_a_failing_channel_backs_off_until_something_changes(monkeypatch, tmp_path, remedy):
    sink = Sink(monkeypatch, tmp_path)
    mail = Mock(side_effect=Unavailable("The login is refused."))
    monkeypatch.setattr(notifications, "send_mail", mail)
    tried = []
    for minute in range(105):
        await sink.look(minute, "The disk is full.")
        tried += [minute] * (mail.call_count - len(tried))
    assert tried == [10, 11, 13, 17, 25, 41, 71, 101]
    mail.side_effect = None
    if remedy == "settings":
        sink.config = replace(CONFIG, notify_smtp="smtp://eva:new@127.0.0.1")
    elif remedy == "test":
        await sink.notifier.send_test()
    await sink.look(131 if remedy == "time" else 105, "The disk is full.")
    mail.assert_called_with(sink.config, tuple(sink.troubles), ())
    assert not [*sink.notifier.problems()]


async def test_a_refused_recipient_is_reported_and_the_others_get_one_mail(monkeypatch, tmp_path):
    sink = Sink(monkeypatch, tmp_path)
    mail = Mock(side_effect=notifications.PartlyDelivered("One is refused."))
    monkeypatch.setattr(notifications, "send_mail", mail)
    for minute in range(15):
        await sink.look(minute, "The disk is full.")
    assert (mail.call_count, len([*sink.notifier.problems()])) == (1, 1)
    sink.config = replace(CONFIG, notify_mail=("ida@example.org",))
    assert not [*sink.notifier.problems()]


@pytest.mark.parametrize(
    "line",
    [
        'mail = ["eva"]',
        'smtp = "mail.example.org"',
        'format = "irc"',
        'ca = "ca.pem"',
        'webhook = "file:///etc/passwd"',
        "mail = 1",
    ],
)
def test_wrong_addresses_are_refused_when_the_file_is_read(line):
    with pytest.raises(LocalFault, match="notify"):
        parse_config(f'name = "Nord"\n[notify]\n{line}\n', "config.toml")


async def test_a_problem_whose_number_changes_over_a_restart_is_sent_once(monkeypatch, tmp_path):
    sink = Sink(monkeypatch, tmp_path)
    for minute in range(120):
        await sink.look(minute, phrase("{n} are lost.", n=minute))
        if minute == 20:
            sink.restart()
    assert sink.sent == [(["10 are lost."], [])]


@pytest.fixture
def technician(monkeypatch, tmp_path):
    sink = Sink(monkeypatch, tmp_path)
    sink.config = replace(CONFIG, notify_all_clinics=True)
    return sink


async def test_another_clinics_problem_has_one_alert_over_nights_and_restarts(technician):
    for state in ReportState.CURRENT, ReportState.OFF, ReportState.PENDING, ReportState.CURRENT:
        await technician.run_two_hours(with_south(ProblemKind.LOST_STUDY, state=state))
    (problem,) = technician.view.troubles
    assert technician.sent == [([problem.what], [])]
    await technician.run_two_hours(with_south())
    assert technician.sent[1:] == [([], [problem.what])]


@pytest.mark.parametrize("is_watching", [True, False])
async def test_a_problem_that_goes_out_of_sight_is_not_called_resolved(technician, is_watching):
    await technician.run_two_hours(with_south(ProblemKind.LOST_STUDY))
    technician.config = replace(CONFIG, notify_all_clinics=is_watching)
    await technician.run_two_hours(with_south(state=ReportState.REFUSED))
    assert [over for _, over in technician.sent] == [[]]


async def test_a_closed_clinics_fault_has_no_second_alert_after_its_verdict(technician):
    view = with_south(ProblemKind.DISK_FULL, ProblemKind.LOST_STUDY, state=ReportState.OFF)
    await technician.run_two_hours(view)
    assert technician.sent == [([e.what for e in view.troubles if e.kind == "lost_study"], [])]
