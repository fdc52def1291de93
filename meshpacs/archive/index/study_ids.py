"""The indexes of Study IDs and of versions' Patient IDs, which SQLite reads from MessagePack."""

from meshpacs.dataset.attributes import PATIENT_ID, tag_of

STUDY_ID = tag_of("StudyID")

_TAG = f"x'ce{STUDY_ID:08x}'"
_VALUES = f"substr(record, instr(record, {_TAG}) + 5)"
"""SQL: the record from the array after the tag onward. 90 is an empty array, 91 has one value."""

_LENGTH = f"instr(x'{bytes(range(0xA0, 0xC0)).hex()}', substr({_VALUES}, 2, 1)) - 1"
"""SQL: the bytes of the first value; -1 if they exceed the 31 of MessagePack's `fixstr`."""

_TEXT = f"substr({_VALUES}, 3, {_LENGTH})"

STUDY_ID_VALUE = (
    f"CASE WHEN NOT instr(record, {_TAG}) THEN NULL"
    f" WHEN instr({_VALUES}, {_TAG}) THEN char(0)"
    f" WHEN substr({_VALUES}, 1, 1) = x'90' THEN NULL"
    f" WHEN substr({_VALUES}, 1, 1) != x'91' OR {_LENGTH} < 0 OR instr({_TEXT}, x'00') THEN char(0)"
    f" ELSE trim(CAST({_TEXT} AS TEXT)) END"
)
"""SQL: a study's Study ID. Anything but one short text is char(0), which every search includes.

SQLite uses the index only for this very expression, so a changed one needs a new index name.
"""

STUDY_ID_INDEX = f"CREATE INDEX IF NOT EXISTS studies_study_id ON studies ({STUDY_ID_VALUE});"

VERSION_ID_BYTES = 24

_ID_AT = f"instr(record, x'ce{PATIENT_ID:08x}91') + 6"
"""SQL: the place of a Patient ID's length. That has two bytes if the first is d9, else one."""

VERSION_ID = (
    f"hex(substr(record, {_ID_AT} + 1 + (substr(record, {_ID_AT}, 1) = x'd9'), {VERSION_ID_BYTES}))"
)
"""SQL: the first bytes of an inactive version's record from its Patient ID onward."""

VERSION_ID_INDEX = f"CREATE INDEX IF NOT EXISTS conflicts_patient_id ON conflicts ({VERSION_ID});"
