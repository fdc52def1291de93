"""A patient's age at a study, for instances that have only a birth date."""

from datetime import date

from meshpacs.dataset.irregular_values import standard_form

UNKNOWN_DATE = date(1900, 1, 1)
"""The placeholder that many systems write for an unknown date. Others write an earlier date."""


def day_in(text: str) -> date | None:
    """Parse a DA value in any form that is understood; None if it is invalid."""
    return date.fromisoformat(day) if (day := standard_form("DA", text)) else None


def age_at(birth_date: str, study_date: str) -> str:
    """Compute Patient's Age from the birth date and the study date.

    The unit is years; below two years it is months, and in the first month days. The result is
    empty if a date is invalid or a placeholder.
    """
    born = day_in(birth_date)
    day = day_in(study_date)
    if born is None or day is None or not UNKNOWN_DATE < born <= day or day.year - born.year > 130:
        return ""
    months = (day.year - born.year) * 12 + day.month - born.month
    if day.day < born.day:  # the last month is not complete
        months -= 1
    if months >= 24:
        return f"{months // 12:03}Y"
    return f"{months:03}M" if months else f"{(day - born).days:03}D"
