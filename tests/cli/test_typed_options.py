"""Every option and setting with a list, date, time or rate gives the clean value, or the cause.

Options and settings are taken from the command tree and from `Config`. A new one that looks as if
it took such a value fails here until it has a reader.
"""

import re
from datetime import date

import click
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshpacs.cli import typed_options
from meshpacs.cli.main import meshpacs
from meshpacs.common.errors import LocalFault
from meshpacs.node.core.config import DEFAULTS, SETTINGS
from meshpacs.node.core.config_change import typed_value
from meshpacs.node.core.config_file import parse_config, toml_value

TODAY = date(2026, 12, 28)

LOOKS_TYPED = re.compile(
    r"(?<![a-z])(date|time|since|until|hours|days|speed|limits|rate|bandwidth|duration|expires"
    r"|modality|modalities)(?![a-z])"
)
READ_ELSEWHERE = {
    "join holders": "by `read_holders`, once the members' names are known",
    "config set settings": "by the reader of each setting, below",
    "collection new sources": "by the node, which knows the names that have commas",
    "collection new community": "likewise",
    "user filter values": "by `filters_in`",
    "count query": "a text query",
    "case find words": "a text query",
    "help words": "the name of one page or command",
    "delete until_free": "by `amount`, as it is no date",
    "label labels": "values may have commas",
    "up only_neighbour": "hidden, and checked",
}
TEXTS = ("WORDS", "FILE")
"""Metavars of repeated options whose values may have commas."""


def parameters(command=meshpacs, path=()):
    yield from ((" ".join((*path, each.name)), each) for each in command.params)
    others = list(getattr(command, "others", ()))
    if isinstance(command, click.Group):
        context = click.Context(command)
        others += [command.get_command(context, name) for name in command.list_commands(context)]
    for other in others:
        yield from parameters(other, (*path, other.name))


OPTIONS = {name: each for name, each in parameters() if each.type is click.STRING}


def one_of(*forms, **values):
    return st.sampled_from(forms).map(lambda form: form.format(**values))


# Each strategy draws a spelling, its clean value, and the cause for which it may be refused.


@st.composite
def lists(draw, entries=("A1", "b.example:1", "C-3")):
    chosen = draw(st.permutations(entries))[: draw(st.integers(1, len(entries)))]
    quote = draw(st.sampled_from(["{}", '"{}"', "'{}'", "“{}”"]))
    text = draw(st.sampled_from([",", ", ", ";", " ; ", "\n"])).join(map(quote.format, chosen))
    return draw(one_of("{t}", " {t} ", "{t},", "[{t}]", t=text)), tuple(chosen), None


@st.composite
def days(draw, first=date(2010, 1, 1), last=date(2040, 1, 1), short="{d:%d.%m.%y}"):
    day = draw(st.dates(first, last))
    clear = (
        "{d}", "{d:%Y%m%d}", "{d:%Y/%m/%d}", "{d:%Y–%m–%d}", "{d:%d.%m.%Y}", "{d:%d%m%Y}", short,
        "{d.day}. {d.month}. {d.year}", "{d.day} {d:%B %Y}", "{d:%b} {d.day}, {d.year}",
        "{d:%d-%b-%Y}",
    )  # fmt: skip
    if draw(st.booleans()):
        return draw(one_of(*clear, d=day)), str(day), None
    unclear = "{d:%d/%m/%Y}", "{d:%m/%d/%Y}", "{d:%m-%d-%Y}", "{d:%d/%m/%y}", "{d:%y-%m-%d}"
    return draw(one_of(*unclear, d=day)), str(day), "can mean several days"


@st.composite
def times(draw):
    hour, minute = draw(st.integers(0, 23)), draw(st.sampled_from([0, 5, 30, 59]))
    forms = [
        "{h}:{m:02}", "{h:02}.{m:02}", "{h:02}{m:02}", "{h}h{m:02}", "{h}.{m:02} Uhr",
        "{i}:{m:02}{half}m", "{i}.{m:02} {half}.m.", *["{i}{half}m", "{h}h"] * (not minute),
    ]  # fmt: skip
    text = draw(one_of(*forms, h=hour, m=minute, i=hour % 12 or 12, half="ap"[hour // 12]))
    return draw(st.sampled_from([text, text.upper()])), f"{hour:02}:{minute:02}", None


WORKDAYS = st.sampled_from(["mon-fri", "Monday to Friday", "Mo–Fr", "weekdays", "mo,tu,we,th,fr"])
WEEKEND = st.sampled_from(["sat,sun", "Sat - Sun", "weekends", "Sa/So", "saturday and sunday"])


@st.composite
def hours(draw, *, alone=False):
    first, last = draw(st.integers(0, 11)), draw(st.integers(13, 23))
    forms = "{a}-{b}", "{a}:00 – {b}.00", "{a:02}00 to {b}00", "{a} bis {b} Uhr", "{i}am-{j}pm"
    forms += ("{i}am-{j}", "{i} - {j} p.m.") * (last - first <= 12)
    span = draw(one_of(*forms, a=first, b=last, i=first or 12, j=last - 12))
    text, clean = f"{draw(WORKDAYS)} {span}", (f"mon-fri {first:02}:00-{last}:00",)
    if alone or draw(st.booleans()):
        return text, clean, None
    text += draw(one_of(", {w}", "; {w}", " and {w}", w=draw(WEEKEND)))
    return text, (*clean, "sat,sun"), None


@st.composite
def speeds(draw):
    mbit = draw(st.sampled_from([2, 20, 200, 1000, 1500, 10_000]))
    forms = "{m} Mbit/s", "{m}Mbps", "{m} MBit", "{k} kbit/s", "{g:g} Gbit/s", "{m:,} Mbit/s"
    text = draw(one_of(*forms, "{b:g} MB/s", m=mbit, k=1000 * mbit, g=mbit / 1000, b=mbit / 8))
    if draw(st.booleans()):
        text = text.translate(str.maketrans(",.", ".,"))
    cause = "the number can mean" if re.search(r"[1-9]\d*[.,]\d{3}(?<!,000) ", text) else None
    if draw(st.booleans()):
        return text, (f"{mbit} Mbit/s",), cause
    when, (clean,), _ = draw(hours(alone=True))
    text = f"{when} {text}{draw(st.sampled_from([', ', '; ', chr(10)]))}{draw(WEEKEND)} unlimited"
    return text, (f"{clean} {mbit} Mbit/s", "sat,sun unlimited"), cause


def table(*rows):
    return st.sampled_from([(*row, None)[:3] for row in rows])


@st.composite
def keys(draw):
    text, day, cause = draw(days())
    return f"StudyDate={text}", f"StudyDate={day.replace('-', '')}", cause


SPELLINGS = {
    typed_options.LIST: lists(),
    typed_options.WORDS: lists(),
    typed_options.DAY: days(),
    typed_options.DAY_AHEAD: days(),
    typed_options.BIRTH_DATE: days(date(1930, 1, 1), date(1999, 12, 31)),
    typed_options.TIME: times(),
    typed_options.HOURS: hours(),
    typed_options.SPEED: speeds(),
    typed_options.KEYS: keys(),
    typed_options.AE_KEYS: keys(),
    typed_options.DURATION: table(
        ("90 min", "90m"), ("48H", "48h"), ("7 days", "7d"), ("1M", "", "is not a duration"),
        ("30s", "", "is not a duration"),
    ),
    typed_options.MODALITY: table(
        ("MRI", "MR"), ("mrt", "MR"), ("PET", "PT"), ("ct", "CT"), ("XRAY", "", "CR, DX"),
        ("PET/CT", "", "several modalities"), ("CT,MR", "", "invalid"),
    ),
}  # fmt: skip


def test_every_option_that_looks_as_if_it_took_such_a_value_has_a_reader():
    def looks_typed(option):
        is_list = (option.multiple or option.nargs < 0) and option.metavar not in TEXTS
        return is_list or LOOKS_TYPED.search(f"{option.opts} {option.metavar}".lower())

    unread = {
        n for n, each in OPTIONS.items() if looks_typed(each) and each.callback not in SPELLINGS
    }
    assert unread == READ_ELSEWHERE.keys()


@pytest.fixture(scope="module", autouse=True)
def _today():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(typed_options, "today", lambda: TODAY)
        yield


def check(read, text, clean, cause):
    try:
        assert read(text) == clean
    except (LocalFault, click.BadParameter) as refusal:
        if not cause or cause not in str(refusal):
            raise


@pytest.mark.parametrize("name", [n for n, each in OPTIONS.items() if each.callback in SPELLINGS])
@settings(max_examples=25)
@given(st.data())
def test_an_option_gives_the_clean_value_or_the_cause(name, data):
    option = OPTIONS[name]
    text, clean, cause = data.draw(SPELLINGS[option.callback])
    is_list = option.multiple or option.nargs < 0

    def read(typed):
        context = click.Context(meshpacs)
        return option.process_value(context, (typed,) if is_list else typed)

    check(read, text, (clean,) if is_list and isinstance(clean, str) else clean, cause)


OF_KINDS = {
    "bandwidth": speeds(),
    "time": times(),
    "modality": SPELLINGS[typed_options.MODALITY],
    "days": WORKDAYS.map(lambda text: (text, ("mon", "tue", "wed", "thu", "fri"), None)),
}


@pytest.mark.parametrize(
    "field",
    [
        field
        for field, setting in SETTINGS.items()
        if setting.kind != "lines"  # free text, whose commas and quotes stay
        if isinstance(default := getattr(DEFAULTS, field), tuple)
        or (isinstance(default, str) and LOOKS_TYPED.search(setting.key))
    ],
)
@settings(max_examples=25)
@given(st.data())
def test_a_setting_gives_the_clean_value_or_the_cause(field, data):
    setting = SETTINGS[field]
    spellings = OF_KINDS[setting.kind] if LOOKS_TYPED.search(setting.key) else lists()
    text, clean, cause = data.draw(spellings)
    check(lambda typed: typed_value(setting.key, typed), text, clean, cause)
    if setting.kind in OF_KINDS and not cause:  # and the same if it is written in the file
        value = toml_value(text if isinstance(clean, str) else (text,))
        assert getattr(parse_config(f'name = "N"\n{setting.key} = {value}', ""), field) == clean


def test_an_empty_list_does_not_become_the_default_of_all():
    context = click.Context(meshpacs)
    assert OPTIONS["erase series"].process_value(context, ("", ",")) == ("", ",")


@pytest.mark.parametrize(
    ("callback", "typed", "value", "said"),
    [
        (typed_options.age, "52w", 364, "Read --limit '52w' as '364 days'."),
        (typed_options.age, "364", 364, ""),
        (typed_options.age, "364 days", 364, ""),
        (typed_options.gigabytes, "1.5TB", 1500, "Read --limit '1.5TB' as '1500 GB'."),
        (typed_options.gigabytes, "200 GB", 200, ""),
    ],
)
def test_a_rewritten_number_is_said_with_its_unit(capsys, callback, typed, value, said):
    with click.Context(click.Command("delete")) as context:
        assert callback(context, click.Option(["--limit"]), typed) == value
        typed_options.say_readings()
    assert capsys.readouterr().err.strip() == said
