"""The findings and decisions of one review, in an SQLite file. Functions for worker threads.

Findings belong to a *scope*, and are removed with it. A scope is a study at a node, or all files of
a folder. Decisions outlast the findings, so that a later review of the same series or words begins
with them.
"""

import hashlib
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from sqlite3 import Connection
from typing import Any, NamedTuple

import msgspec

from meshpacs.common.errors import LocalFault
from meshpacs.common.limits import MAX_MASKS, MAX_REVIEW_PICTURES
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Mutable, field, replace
from meshpacs.dataset.words import split_words
from meshpacs.deidentification.faces import TRACER_MODALITIES
from meshpacs.deidentification.jobs import Box, Findings, FoundText, Picture, Series, Why
from meshpacs.deidentification.views import Decisions, LeftOutView, Mask, SeriesView, WordView

SCHEMA = """
CREATE TABLE IF NOT EXISTS settings (name TEXT PRIMARY KEY, value BLOB);
CREATE TABLE IF NOT EXISTS scopes (scope TEXT PRIMARY KEY, subject BLOB, is_missing DEFAULT 0);
CREATE TABLE IF NOT EXISTS series (
    id TEXT PRIMARY KEY, scope TEXT REFERENCES scopes ON DELETE CASCADE, study TEXT, patient BLOB,
    facts BLOB, why TEXT, instances DEFAULT 0, digest DEFAULT 0);
CREATE INDEX IF NOT EXISTS series_of_scope ON series (scope);
CREATE TABLE IF NOT EXISTS instances (
    series TEXT REFERENCES series ON DELETE CASCADE, name BLOB, stamp TEXT, uid TEXT, number,
    written TEXT, PRIMARY KEY (series, name));
CREATE INDEX IF NOT EXISTS instances_by_uid ON instances (uid);
CREATE TABLE IF NOT EXISTS words (
    series TEXT REFERENCES series ON DELETE CASCADE, word TEXT, attribute TEXT, example TEXT,
    PRIMARY KEY (series, word));
CREATE TABLE IF NOT EXISTS pictures (
    series TEXT REFERENCES series ON DELETE CASCADE, number, found BLOB, file BLOB,
    PRIMARY KEY (series, number));
-- The patients of a folder. They outlast their series, as the copies do. A node asks its archive.
CREATE TABLE IF NOT EXISTS people (
    series TEXT, study TEXT, patient BLOB, name TEXT, birth_date TEXT,
    PRIMARY KEY (series, name, birth_date));
CREATE TABLE IF NOT EXISTS frequent (word TEXT PRIMARY KEY);
CREATE TABLE IF NOT EXISTS ticks (word TEXT PRIMARY KEY, is_ticked);
-- Words that a person has taken out of the vocabulary, too.
CREATE TABLE IF NOT EXISTS unticked (word TEXT PRIMARY KEY REFERENCES ticks ON DELETE CASCADE);
CREATE TABLE IF NOT EXISTS choices (series TEXT PRIMARY KEY, choice BLOB);
"""

_TICKED = """coalesce((SELECT is_ticked FROM ticks WHERE ticks.word = words.word),
    words.word IN (SELECT word FROM frequent))"""

encode = msgspec.json.encode
_decode_found = msgspec.json.Decoder(FoundText | tuple[Box, ...]).decode


class _Choice(Mutable):
    """The decisions about one series, or about faces in a modality or an `unknown_part`."""

    added: set[Box] = field(default_factory=set)
    removed: set[Box] = field(default_factory=set)
    is_left_out: bool = False
    looked_at: int | None = None
    """The digest of the series' instances at the time when a person checked it."""
    seen: set[Box] = field(default_factory=set)
    """The suspects that the series had at that time."""
    allows_faces: bool = False
    shows_no_face: bool = False


class Instance(NamedTuple):
    """An instance that was inspected."""

    name: bytes
    uid: str
    written: str | None
    """A note by which the writer of the de-identified file recognizes it later."""


class Plan(NamedTuple):
    """The data needed to write the instances of a series."""

    series: SeriesView
    patient: PatientId
    ticked: frozenset[str]
    instances: list[Instance]
    unticked: frozenset[str] | None
    """Words of the vocabulary that must not pass; None stands for all of them."""


def create(con: Connection) -> None:
    """Create the tables, unless they exist."""
    if not con.execute("SELECT 1 FROM sqlite_master").fetchone():
        con.execute("PRAGMA user_version = 1")
    con.executescript(SCHEMA)


def has_vocabulary(con: Connection) -> bool:
    """Whether words of the vocabulary pass without a tick.

    They do not in a review begun by release 0.3.0, where a missing tick was a decision.
    """
    return bool(con.execute("PRAGMA user_version").fetchone()[0])


def setting(con: Connection, name: str, default: Any = None) -> Any:
    """A value that `set_settings` has stored."""
    row = con.execute("SELECT value FROM settings WHERE name = ?", (name,)).fetchone()
    return default if row is None else row[0]


def set_settings(con: Connection, **values: object) -> None:
    """Store values by their names."""
    con.executemany("REPLACE INTO settings VALUES (?, ?)", values.items())


def unseen(con: Connection, scope: str, stamps: Mapping[bytes, str]) -> set[bytes]:
    """Return those of these instances that must be inspected.

    Words and pictures cannot be traced back to single instances, so a whole study is inspected
    again if one of its instances has changed or is gone. Unreadable instances are tried again,
    and so are those that release 0.10.0 has inspected, as it found fewer faces.
    """
    is_old = "json_type(CAST(facts AS TEXT), '$.unknown_part') IS NULL"
    con.execute(f"DELETE FROM series WHERE scope = ? AND {is_old}", (scope,))  # noqa: S608
    query = "FROM instances JOIN series ON series = id WHERE scope = ?"
    rows = con.execute(f"SELECT study, name, stamp {query}", (scope,))
    stale = {(scope, study) for study, name, stamp in rows if stamps.get(name) != stamp}
    con.executemany("DELETE FROM series WHERE scope = ? AND study = ?", stale)
    again = (scope, Why.UNREADABLE, Why.DUPLICATE)
    con.execute("DELETE FROM series WHERE scope = ? AND why IN (?, ?)", again)
    return stamps.keys() - {name for (name,) in con.execute(f"SELECT name {query}", (scope,))}


def add(con: Connection, scope: str, found: Iterable[tuple[bytes, str, Findings]]) -> None:
    """Store the findings of instances, each with the instance's name and stamp."""
    if not con.execute("SELECT 1 FROM scopes WHERE scope = ?", (scope,)).fetchone():
        return  # erased meanwhile
    layers: dict[tuple[str, int], list[Picture]] = defaultdict(list)
    for name, stamp, inspection in found:
        facts = inspection.series
        why = inspection.why
        known = "SELECT 1 FROM instances JOIN series ON series = id WHERE uid = ? AND why IS NULL"
        if why is None and con.execute(known, (inspection.sop_uid,)).fetchone():
            why = Why.DUPLICATE
        same = (facts.study_uid, facts.series_uid, facts.columns, facts.rows, facts.may_have_text)
        key = "s" + hashlib.sha256(encode((scope, *same, inspection.patient, why))).hexdigest()[:12]
        digest = int.from_bytes(hashlib.sha256(name + stamp.encode()).digest()[:4])
        (count,) = con.execute(
            """INSERT INTO series VALUES (?, ?, ?, ?, ?, ?, 1, ?) ON CONFLICT DO UPDATE
            SET instances = instances + 1, digest = digest + excluded.digest RETURNING instances""",
            (
                key,
                scope,
                facts.study_uid or scope,
                encode(inspection.patient),
                encode(facts),
                why,
                digest,
            ),
        ).fetchone()
        if (facts.missing or facts.lost) and count > 1:
            _add_losses(con, key, facts)
        row = (key, name, stamp, inspection.sop_uid, inspection.number)
        con.execute("INSERT INTO instances VALUES (?, ?, ?, ?, ?, NULL)", row)
        if why is None:
            words = ((key, word, *where) for word, where in inspection.words.items())
            con.executemany("INSERT OR IGNORE INTO words VALUES (?, ?, ?, ?)", words)
        if why is None and not scope:
            if count == 1:  # the series begins anew, perhaps corrected
                con.execute("DELETE FROM people WHERE series = ?", (key,))
            person = (key, facts.study_uid, encode(inspection.patient), *inspection.person)
            con.execute("INSERT OR IGNORE INTO people VALUES (?, ?, ?, ?, ?)", person)
        if why is None and inspection.picture:
            # Slices share a picture. Other images differ too much: one would hide another's text.
            number = (count - 1) % MAX_REVIEW_PICTURES if facts.may_have_text else 0
            layers[key, number].append(inspection.picture)
    for place, pictures in layers.items():
        from meshpacs.deidentification.pictures import merged

        file = merged(picture(con, *place), pictures)
        con.execute("REPLACE INTO pictures VALUES (?, ?, NULL, ?)", (*place, file))


def _add_losses(con: Connection, series: str, own: Series) -> None:
    """Add what an instance loses to the losses of its series."""
    (packed,) = con.execute("SELECT facts FROM series WHERE id = ?", (series,)).fetchone()
    facts = msgspec.json.decode(packed, type=Series)
    missing = tuple(dict.fromkeys((*facts.missing, *own.missing)))
    facts = replace(facts, missing=missing, lost=tuple(sorted({*facts.lost, *own.lost})))
    con.execute("UPDATE series SET facts = ? WHERE id = ?", (encode(facts), series))


def picture(con: Connection, series: str, number: int) -> bytes | None:
    """One review picture of a series, as a JPEG file."""
    query = "SELECT file FROM pictures WHERE series = ? AND number = ?"
    row = con.execute(query, (series, number)).fetchone()
    return None if row is None else bytes(row[0])


def _choice(con: Connection, series: str) -> _Choice:
    row = con.execute("SELECT choice FROM choices WHERE series = ?", (series,)).fetchone()
    return msgspec.json.decode(row[0], type=_Choice) if row else _Choice()


def _faces_key(modality: str) -> str:
    """The name of the choice about faces, which similar series share."""
    return f"faces {modality.upper() or 'OT'}"


def _with_faces(con: Connection, facts: Series, *, has_tracer: bool) -> tuple[Series, bool]:
    """The facts of a series, given its study and decisions, and whether it `shows_no_face`."""
    if has_tracer and facts.modality in {"CT", "MR"} and facts.rows:
        return replace(facts, may_show_face=True, unknown_part=""), False
    if facts.unknown_part and _choice(con, facts.unknown_part).shows_no_face:
        return replace(facts, may_show_face=False), True
    return facts, False


def _found_text(answers: Sequence[bytes | None], facts: Series) -> tuple[set[Box], set[Box], bool]:
    """OCR's masks and suspects in a series, and whether it has searched each picture in full.

    OCR sometimes mistakes anatomy for text, so in a scanner's slices its findings are only
    suspects.
    """
    masks = set[Box]()
    suspects = set[Box]()
    is_searched = bool(answers) and all(answers)
    for answer in filter(None, answers):
        found = _decode_found(answer)
        if not isinstance(found, FoundText):  # of release 0.3.0
            found = FoundText(found)
        (masks if facts.may_have_text else suspects).update(found.read)
        suspects.update(found.doubtful)
        is_searched &= not found.is_reduced
    return masks, suspects, is_searched


def all_series(con: Connection, scope: str | None = None) -> list[SeriesView]:
    """The series of one scope or of all, by study and Series Number."""
    where, values = ("", ()) if scope is None else ("WHERE scope = ?", (scope,))
    rows = con.execute(f"SELECT * FROM series {where}", values).fetchall()  # noqa: S608
    patient_ids: dict[str, set[str]] = defaultdict(set)
    for _, own_scope, _, patient, *_ in rows:
        if own_scope and (number := msgspec.json.decode(patient, type=PatientId).number):
            patient_ids[own_scope].add(number)  # all instances of a node's study get one pseudonym
    found_facts = {
        key: msgspec.json.decode(packed, type=Series) for key, *_, packed, _, _, _ in rows
    }
    with_tracer = {
        facts.study_uid for facts in found_facts.values() if facts.modality in TRACER_MODALITIES
    }
    views = []
    for key, own_scope, study, _, _, refusal, instances, digest in rows:
        facts, shows_no_face = _with_faces(con, found_facts[key], has_tracer=study in with_tracer)
        choice = _choice(con, key)
        pictures = con.execute("SELECT found FROM pictures WHERE series = ?", (key,))
        read = [answer for (answer,) in pictures]
        found, suspects, is_searched = _found_text(read, facts)
        is_looked_at = choice.looked_at == digest and suspects <= choice.seen
        # OCR can miss text where images lie over each other, so each needs a picture of its own.
        is_each_searched = is_searched and instances == len(read)
        needs_check = bool(suspects) or (facts.may_have_text and not is_each_searched)
        waits_for_face = (
            facts.may_show_face and not _choice(con, _faces_key(facts.modality)).allows_faces
        )
        if refusal:
            why = Why(refusal)
        elif len(patient_ids[own_scope]) > 1:
            why = Why.TWO_PATIENTS
        elif choice.is_left_out:
            why = Why.CHOSEN
        elif needs_check and not is_looked_at:
            why = Why.MAY_HAVE_TEXT
        elif waits_for_face:
            why = Why.MAY_SHOW_FACE
        else:
            why = None
        shown = (digest, sorted(found), *sorted(suspects))
        version = "v" + hashlib.sha256(encode(shown)).hexdigest()[:6]
        view = SeriesView(
            id=key,
            version=version,
            study_uid=study,
            series_uid=facts.series_uid,
            modality=facts.modality,
            description=facts.description,
            model=facts.model.strip(),
            columns=facts.columns,
            rows=facts.rows,
            instances=instances,
            pictures=len(read),
            masks=tuple(sorted(found - choice.removed | choice.added)),
            may_have_text=facts.may_have_text,
            may_show_face=facts.may_show_face,
            waits_for_face=waits_for_face,
            unknown_part=facts.unknown_part,
            shows_no_face=shows_no_face,
            is_searched=is_searched,
            is_looked_at=is_looked_at,
            why=why,
            missing=facts.missing,
            suspects=tuple(sorted(suspects)),
            lost=facts.lost,
        )
        views.append(((study, facts.number, facts.series_uid, key), view))
    return [view for _, view in sorted(views, key=lambda pair: pair[0])]


def can_be_taken(series: SeriesView) -> bool:
    """Whether a series is included, or could be included by a decision."""
    return series.why in {None, Why.CHOSEN, Why.MAY_HAVE_TEXT, Why.MAY_SHOW_FACE}


def left_out(con: Connection, series: Sequence[SeriesView]) -> list[LeftOutView]:
    """The given series that are left out, and the studies that could not be opened."""
    missing = con.execute("SELECT scope FROM scopes WHERE is_missing ORDER BY scope")
    return [LeftOutView(Why.UNAVAILABLE, 0, study) for (study,) in missing] + [
        LeftOutView(
            view.why, view.instances, view.study_uid, view.modality, view.description,
            view.id if can_be_taken(view) else "",
        )
        for view in series
        if view.why
    ]  # fmt: skip


def words(con: Connection) -> list[WordView]:
    """All words that can be ticked, rare ones first."""
    rows = con.execute(
        f"""SELECT word, {_TICKED}, count(DISTINCT patient) AS patients, attribute, example
        FROM words JOIN series ON series = id
        GROUP BY word ORDER BY patients, attribute, word"""  # noqa: S608
    )
    return [WordView(word, bool(is_ticked), *rest) for word, is_ticked, *rest in rows]


def plan(con: Connection, series: SeriesView) -> Plan:
    """The patient, ticked words and instances of a series."""
    key = (series.id,)
    row = con.execute("SELECT patient FROM series WHERE id = ?", key).fetchone()
    ticked = con.execute(f"SELECT word FROM words WHERE series = ? AND {_TICKED}", key)  # noqa: S608
    query = "SELECT name, uid, written FROM instances WHERE series = ? ORDER BY number, uid"
    return Plan(
        series,
        msgspec.json.decode(row[0], type=PatientId),
        frozenset(word for (word,) in ticked),
        [Instance(*row) for row in con.execute(query, key)],
        _unticked(con) if has_vocabulary(con) else None,
    )


def _unticked(con: Connection) -> frozenset[str]:
    return frozenset(word for (word,) in con.execute("SELECT word FROM unticked"))


def _tick(con: Connection, decisions: Decisions) -> None:
    clear = "INSERT INTO ticks VALUES (?, 0) ON CONFLICT DO UPDATE SET is_ticked = 0"
    steps = [
        (decisions.not_ticked, clear),
        (decisions.tick, "REPLACE INTO ticks VALUES (?, 1)"),
        (decisions.untick, clear),
    ]
    if has_vocabulary(con):  # else the table may be missing
        steps += [
            (decisions.tick, "DELETE FROM unticked WHERE word = ?"),
            (decisions.untick, "REPLACE INTO unticked VALUES (?)"),
        ]
    for texts, statement in steps:
        con.executemany(statement, ((word,) for text in texts for word in split_words(text)))


def decide(con: Connection, decisions: Decisions) -> None:
    """Apply decisions.

    Raises:
        LocalFault: a series is unknown, or a mask is outside its image or one too many.
    """
    _tick(con, decisions)
    has_only_ticks = replace(decisions, tick=(), untick=(), not_ticked=()) == Decisions()
    if has_only_ticks:
        return  # the page saves each tick, and a review can have 10,000 studies
    known = {series.id: series for series in all_series(con) if can_be_taken(series)}
    choices: dict[str, _Choice] = {}

    def choice(key: str) -> _Choice:
        if key not in known:
            raise LocalFault("The review has no such series.", "Look at the review again.")
        return choices.setdefault(key, _choice(con, key))

    def masked(mask: Mask) -> list[_Choice]:
        """The choices of the series to which a mask applies."""
        first = choice(mask.series)
        drawn_on = known[mask.series]
        _check_mask(mask.box, drawn_on)
        if not mask.similar:
            return [first]
        return [choice(series.id) for series in known.values() if _shares_masks(series, drawn_on)]

    for mask in decisions.remove_masks:
        for series_choice in masked(mask):
            series_choice.added.discard(mask.box)
            series_choice.removed.add(mask.box)  # in case OCR has found it
    for mask in decisions.add_masks:
        for series_choice in masked(mask):
            series_choice.added.add(mask.box)
            if len(series_choice.added) > MAX_MASKS:
                raise LocalFault("The series has too many masks.", "Draw fewer and larger ones.")
    for key in decisions.take_back:
        choice(key).is_left_out = False
    for key in decisions.leave_out:
        choice(key).is_left_out = True
    # A check lapses when the series gets other instances or further suspects.
    digests = dict(con.execute("SELECT id, digest FROM series"))
    for key in decisions.looked_at:
        choice(key).looked_at = digests.get(key)
        choice(key).seen = set(known[key].suspects)
    for key in decisions.not_looked_at:
        choice(key).looked_at = None
    choices |= _face_choices(decisions, known)
    changed = ((key, encode(value)) for key, value in choices.items())
    con.executemany("REPLACE INTO choices VALUES (?, ?)", changed)


def _face_choices(decisions: Decisions, known: Mapping[str, SeriesView]) -> dict[str, _Choice]:
    choices = {_faces_key(name): _Choice(allows_faces=True) for name in decisions.allow_faces}
    choices |= {_faces_key(name): _Choice() for name in decisions.withhold_faces}
    for keys, shows_no_face in ((decisions.shows_no_face, True), (decisions.may_show_face, False)):
        for key in keys:
            if key not in known or not known[key].unknown_part:
                raise LocalFault(
                    "The review has no such series with an unknown body part.",
                    "Look at the review again.",
                )
            choices[known[key].unknown_part] = _Choice(shows_no_face=shows_no_face)
    return choices


def _check_mask(box: Box, series: SeriesView) -> None:
    """Raise a `LocalFault` unless a mask begins within the images of a series that takes masks."""
    left, top, width, height = box
    is_inside = 0 <= left < series.columns and 0 <= top < series.rows
    has_valid_size = 0 < width <= 0xFFFF and 0 < height <= 0xFFFF
    if not (is_inside and has_valid_size):
        raise LocalFault(
            "The mask is outside the image.", "Give its left, top, width and height in pixels."
        )
    if not _takes_masks(series):
        raise LocalFault("This series has no picture to mask.", "Leave it out instead.")


def _takes_masks(series: SeriesView) -> bool:
    return series.may_have_text or series.pictures > 0


def _shares_masks(series: SeriesView, other: SeriesView) -> bool:
    """Whether a series takes the masks of another: it has the same device model and image size."""
    has_same_size = (series.columns, series.rows) == (other.columns, other.rows)
    return series.model == other.model and has_same_size and _takes_masks(series)
