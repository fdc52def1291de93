"""Says in sentences why a search may have found nobody, or more than one person."""

import re
from collections.abc import Callable, Iterable

from meshpacs.admin_client.transport import Json

_SHOWN_IDS = 10


def name_hint(keys: Iterable[str], write_key: Callable[[str, str], str]) -> str:
    """Advice for finding a patient whose name was typed in part, or in its displayed form.

    `write_key` writes a keyword and its value as the user must type them.
    """
    for key in keys:
        keyword, _, name = key.partition("=")
        family = re.split(r"[\s,^]", name.strip())[0]
        if keyword.lower() == "patientname" and family and "*" not in name:
            wider = write_key("PatientName", f"{family}*")
            return f"Names must match in full, as FAMILY^GIVEN. Try {wider}."
    return ""


def shared_id_hint(found: Json) -> str:
    """Name the Patient IDs of a search that different people among its matches have, if any."""
    numbers = found.get("shared_ids")
    if not numbers:
        return ""
    listed = ", ".join(numbers[:_SHOWN_IDS])
    if len(numbers) > _SHOWN_IDS:
        listed += f" and {len(numbers) - _SHOWN_IDS} more"
    subject = f"Each of the Patient IDs {listed}" if numbers[1:] else f"The Patient ID {listed}"
    return (
        f"{subject} belongs to more than one person in this result. "
        "Add IssuerOfPatientID, PatientName or PatientBirthDate to the search."
    )
