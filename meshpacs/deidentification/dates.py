"""`PatientDates`: shifts dates, and hides those that reveal the shift, the birth or a great age.

These become 1900-01-01: public dates (versions of context groups and templates, calibration,
manufacture); placeholders (before 1905, after 2098, 1970-01-01, 1980-01-01, a 1 January over a
month from the study), which keep their time; the birth date, except on a study of that day; and any
date over 90 years before the study. In text, the year of birth alone is hidden, too. An age above
90 becomes 90, also as a measurement. A missing or zero age is computed from the birth date.
"""

import re
from datetime import date, timedelta

from meshpacs.dataset.ages import age_at, day_in
from meshpacs.dataset.irregular_values import standard_form

OLDEST = 90
"""Maximum age in years; greater ages are reported as this one (45 CFR 164.514(b)(2))."""

DUMMY_DATE = "19000101"
"""Replaces a date that must not be shifted, since many attributes must not be empty."""

_DATE = re.compile(r"(\d{4})(\d\d)?(\d\d)?((?:\d\d){0,3}(?:\.\d{1,6})?(?:[+-]\d{4})?)", re.ASCII)

_REAL_YEARS = range(1905, 2099)
"""The plausible years.

Dates outside them are placeholders, such as 1899-12-30, 1904-01-01 and 9999-12-31.
"""

_EPOCHS = {date(1969, 12, 31), date(1970, 1, 1), date(1980, 1, 1)}
"""Dates shown by clocks that were never set. Other such clocks start on 1 January of any year."""


def capped(age: str) -> str:
    """Limit an age to `OLDEST` years, and return it as a valid value with the VR AS."""
    return f"{OLDEST:03}Y" if age[-1] == "Y" and int(age[:-1]) > OLDEST else age


class PatientDates:
    """The dates and the age in one instance."""

    def __init__(self, days_back: int, birth_date: str, study_date: str, age: str) -> None:
        self._shift = timedelta(days_back)
        self.born = day_in(birth_date)
        self._study = day_in(study_date)
        derived = age_at(birth_date, study_date)
        age = standard_form("AS", age) or ""
        is_stated = age and (int(age[:-1]) or not derived)  # 000Y means unknown
        self.age = age if is_stated else derived
        """The stated age, or else the one that follows from the birth date; not capped."""

    def telling_numbers(self) -> set[str]:
        """The numbers that free text must not keep.

        They are the year of birth, and an age above `OLDEST`.
        """
        numbers = {str(self.born.year)} if self.born else set()
        if self.age and capped(self.age) != self.age:
            numbers |= {self.age[:-1], self.age[:-1].lstrip("0")}
        return numbers

    def birth_digits(self) -> set[str]:
        """The birth date's digits in the usual orders, as a number or code may contain them."""
        if self.born is None:
            return set()
        year, month, day = self.born.isoformat().split("-")
        return {year + month + day, day + month + year, month + day + year}

    def shifted(self, text: str) -> str:
        """Shift a date, or a date and time, and keep its precision. Empty if it is invalid."""
        if not (found := _DATE.fullmatch(text)):
            return ""
        year, month, day, rest = found.groups()
        try:
            real = date(int(year), int(month or 7), int(day or 15))
        except ValueError:
            return ""
        digits = len(text) - len(rest)
        if self._tells_birth(real):
            return DUMMY_DATE[:digits]
        if self._is_placeholder(real):
            return DUMMY_DATE[:digits] + rest
        return (real - self._shift).isoformat().replace("-", "")[:digits] + rest

    def _tells_birth(self, day: date) -> bool:
        """Whether a date would reveal the birth date, or an age above `OLDEST`.

        A study on the day of birth keeps its dates, because the age reveals as much.
        """
        if day == self.born:
            return day != self._study
        if self._study is None or day.year not in _REAL_YEARS:
            return False
        return self._study.year in _REAL_YEARS and self._study.year - day.year > OLDEST

    def _is_placeholder(self, day: date) -> bool:
        if day.year not in _REAL_YEARS:
            return True
        if self._study and day != self._study and (day.month, day.day) == (1, 1):
            return abs((self._study - day).days) > 31 or day in _EPOCHS
        return day in _EPOCHS
