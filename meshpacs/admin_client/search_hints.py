"""Says in sentences why a search may have found nobody, or more than one person."""

import re
from collections.abc import Callable, Iterable

from meshpacs.admin_client.transport import Json

_SHOWN_IDS = 10

_KeyWriter = Callable[[str, str], str]


def empty_result_hint(found: Json, keys: Iterable[str], write_key: _KeyWriter) -> str:
    """Advice if a search has no matches, and its issuer or name may be written wrongly.

    `write_key` writes a keyword and its value as the user must type them.
    """
    if found["matches"]:
        return ""
    if issuer := found.get("clinic_issuer"):
        key = write_key("IssuerOfPatientID", issuer)
        return f"That clinic's issuer differs from its name. Try {key}."
    for key in keys:
        keyword, _, name = key.partition("=")
        if keyword.lower() == "patientname" and (patterns := _name_patterns(name)):
            wider = " or ".join(write_key("PatientName", pattern) for pattern in patterns)
            return f"Names must match in full, as FAMILY^GIVEN. Try {wider}."
    return ""


def _name_patterns(name: str) -> list[str]:
    """Patterns for a name that was typed in part, or in its displayed form.

    Without a comma or a caret, the family name can be at either end.
    """
    family, *given = re.split(r"[,^]", name)
    words = family.split()
    if not words or "*" in name:
        return []
    if given or len(words) == 1:
        return [f"{words[0]}*"]
    particles = "*" if len(words) > 2 else ""  # as in Anna van der Berg
    return [f"{particles}{words[-1]}*{words[0]}*", f"{words[0]}*{words[-1]}*"]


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
