"""The steps that a progress bar gets during a fetch."""

from meshpacs.client.progress import follow_fetch

DONE = {"event": "fetched", "instances": 3}
EVENTS = [
    {"event": "progress", "instances": 0, "instances_total": 0},
    {"event": "progress", "instances": 2, "instances_total": 3},
    DONE,
]


def test_a_step_is_reported_before_the_next_event_is_awaited():
    order = []

    def events():
        for event in EVENTS:
            order.append(event["event"])
            yield event

    def progress(steps, total):
        for step in steps:
            order.append(f"{step + 1}/{total}")
            yield step

    assert follow_fetch(events(), progress) == DONE
    assert order == ["progress", "progress", "1/3", "2/3", "fetched", "3/3"]


def test_the_fetch_ends_even_if_the_bar_takes_no_step():
    assert follow_fetch(iter(EVENTS), lambda _, **__: ()) == DONE
