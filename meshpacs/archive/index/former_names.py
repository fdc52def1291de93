"""The names that a study's patient had before a change of the family name, as by a marriage.

They are read from the study's correction, so they end with its withdrawal, with an erasure, and
with a correction to another person. A correction has only the name in the files and the present
one, so a name between two changes is not known.
"""

from typing import NamedTuple

from meshpacs.archive.index.stored_corrections import SEX, Correction, Rule
from meshpacs.dataset.attributes import PATIENT_NAME, stripped_text
from meshpacs.query.name_likeness import Nearness, compare_parts, is_full_name
from meshpacs.transcoding.former_patient import IDENTITY


class FormerName(NamedTuple):
    name: str
    until_s: int
    """When the correction was made, in Unix time."""


def former_names(correction: Correction, name: str) -> tuple[FormerName, ...]:
    """The former names of the patient who has this name in a study with this correction."""
    return tuple(
        FormerName(stripped_text(rule.old_values, PATIENT_NAME), rule.at_s)
        for rule in correction
        if stripped_text(rule.values, PATIENT_NAME) == name and _changes_only_family_name(rule)
    )


def _changes_only_family_name(rule: Rule) -> bool:
    changed = {tag for tag, old, new in rule.changes if old != new and (old or tag != SEX)}
    if changed & {*IDENTITY, SEX} != {PATIENT_NAME}:
        return False
    names = [stripped_text(values, PATIENT_NAME) for values in (rule.old_values, rule.values)]
    parts = compare_parts(*names)
    return parts.given is Nearness.EQUAL and not parts.are_swapped and all(map(is_full_name, names))
