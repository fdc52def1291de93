"""A patient's age at a study, for instances that have only a birth date."""

import re
from datetime import date

UNKNOWN_DATE = date(1900, 1, 1)
"""What many systems write for a date that they do not know. Others write an earlier one."""


def day_in(text: str) -> date | None:
    """The day of a value with the VR DA, also with dots or hyphens; None if it is invalid."""
    found = re.fullmatch(r"(\d{4})[.-]?(\d\d)[.-]?(\d\d)", text.strip(), re.ASCII)
    try:
        return date(*map(int, found.groups())) if found else None
    except ValueError:
        return None


def age_at(birth_date: str, study_date: str) -> str:
    """A value for Patient's Age: in years, below two years in months, in the first month in days.

    It is empty if a date is invalid or a placeholder.
    """
    born, day = day_in(birth_date), day_in(study_date)
    if born is None or day is None or not UNKNOWN_DATE < born <= day or day.year - born.year > 130:
        return ""
    months = (day.year - born.year) * 12 + day.month - born.month - (day.day < born.day)
    if months >= 24:
        return f"{months // 12:03}Y"
    return f"{months:03}M" if months else f"{(day - born).days:03}D"
