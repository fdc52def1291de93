"""The present date, for worklist entries and performed steps."""

from datetime import UTC, datetime


def today():
    return f"{datetime.now(UTC).astimezone():%Y%m%d}"
