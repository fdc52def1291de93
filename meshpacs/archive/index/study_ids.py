"""The index of Study IDs, which SQLite reads from each study's MessagePack record."""

from meshpacs.dataset.attributes import tag_of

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
