"""The expected results of the interoperability tests, and docs/interop.md, made from them."""

import json
import tomllib
from collections.abc import Mapping
from pathlib import Path

from tests.interop.matrix import COLUMNS, PASS
from tests.interop.node import PEERS
from tests.interop.peer import Peer

EXPECTED = Path(__file__).with_name("expected.toml")
PAGE = Path(__file__).parents[2] / "docs" / "interop.md"

Results = Mapping[str, Mapping[str, str]]
"""By program and by column; also its `version`, and what it shows of an incomplete answer."""

HEAD = """\
# Interoperability

DICOM programs that were tried with a node, the services that work, and what to set in each program.
A service passes if the right data has arrived at the other side; an exit code is not enough.

The images are CT, MR, SR, RT plan, ECG and secondary capture, with explicit and implicit VR and,
where the program supports them, with JPEG baseline, JPEG-LS, JPEG 2000 and RLE. The patient's name
has characters beyond ASCII. A node refuses files without a Study Instance UID (C000), such as color
palettes.

*Commitment* means storage commitment with the report on the same association; *commitment later*,
on a new one.
"""

SETTINGS = """\
## What to set

**DCMTK**

- Set `TCP_NODELAY=1` in the environment of its tools. Otherwise they wait 40 ms for each image.
- To send compressed images unchanged, give `storescu` the option of their transfer syntax: `-xy`
  for JPEG baseline, `-xt` JPEG-LS, `-xv` JPEG 2000, `-xr` RLE. `getscu` requests no compressed
  images by default.
- `storescp` and `getscu` keep every byte only with `+B`.
- `dcmqrscp` returns no counts and no ModalitiesInStudy.

**Orthanc**

- List the node in `DicomModalities`, with `AllowStorageCommitment`. For `meshpacs dicom get` and
  `move`, set `DicomAlwaysAllowGet` and `DicomAlwaysAllowMove`.
- It sends and accepts reports of storage commitment only on a new association. Tell the node its
  port: `meshpacs dicom ae add ORTHANC HOST:PORT`.
- Its DICOM port uses TLS either always or never.
- It ends a C-GET (C000) at the first image in a transfer syntax that was not accepted. Use C-MOVE
  for studies with both compressed and other images.
- It refuses some RLE, JPEG and deflated files (4 of 146 test files), and encodes the others anew.

**pynetdicom**: nothing.

**dcmjs-dimse**

- It removes private elements, and may send images decompressed (JPEG baseline as RGB).
- Its C-GET requests only SOP classes that it knows: no RT plan, no ECG.
- `createWorklistFindRequest` finds nothing, because it asks for a Pregnancy Status of 0. Remove
  that key.

**gdcmscu**

- Add it with `meshpacs dicom ae add … --prefer ImplicitVRLittleEndian`. With `--move` it accepts
  explicit VR, but reads it as implicit.

**pixelmed**

- Send images of one SOP class in different compressed transfer syntaxes on separate associations.
- It crashes when a C-GET ends with a list of images that could not be sent (B000).
"""

INCOMPLETE = """\
## Incomplete answers

If a clinic does not answer a C-FIND, the node returns the matches of the others with status 0000
and the Error Comment `INCOMPLETE 1/2` (1 of 2 clinics answered). Programs that do not show the
comment show an incomplete list as if it were complete. To get a failure (C001) for every incomplete
list, add the AE with `meshpacs dicom ae add … --incomplete-fails`.

| program | shows the comment in |
|---|---|
"""

FAILURES = """\
A search for a patient that finds nothing [may fail](conformance.md#while-a-clinic-is-absent) with
C001, and a retrieval by patient may end with B000. Programs treat that as follows. Only Orthanc was
run; the other rows come from the programs' source code.

| program | status | result |
|---|---|---|
| Orthanc 1.12.7 | C001 | HTTP 500, "Error in the network protocol", without the comment |
| | B000 of a C-MOVE | HTTP 500, although all images have arrived |
| | B000 of a C-GET | it waits for its `DicomScuTimeout`, and then reports success |
| Horos | C001 | a modal alert with the comment; a notification for background searches |
| Weasis | C001 | a warning without the comment; its search for priors takes it for "none" |
| | B000 | the series is marked as failed |
| 3D Slicer (CTK) | C001 | nothing is shown |
| dcm4che `findscu` | C001 | nothing is shown |

If Orthanc retrieves by patient, add it with `--incomplete-succeeds`.
"""

CHECK = """\
## Repeat the tests

    scripts/setup --peers       # installs the programs, on Debian 12
    scripts/interop             # tries every service; exits with 1 if a result has changed
    scripts/interop --write     # writes the new results, and this page
"""


def read() -> Results:
    """Read the expected results."""
    with EXPECTED.open("rb") as file:
        return tomllib.load(file)


def write(found: Results) -> None:
    """Write the expected results and the page."""
    parts = [
        f"[{json.dumps(peer)}]\n"
        + "".join(
            f"{json.dumps(key)} = {json.dumps(value, ensure_ascii=False)}\n"
            for key, value in cells.items()
        )
        for peer, cells in found.items()
    ]
    EXPECTED.write_text("\n".join(parts), encoding="utf-8")
    PAGE.write_text(page(found), encoding="utf-8")


def page(found: Results) -> str:
    """Make the page as Markdown."""
    parts = [HEAD]
    reasons: dict[str, int] = {}
    for role, title in (
        ("SCU", "## The program calls the node\n"),
        ("SCP", "## The node calls the program\n"),
    ):
        parts += [title, _table(found, role, reasons)]
    parts.append("\n".join(f"{number}. {reason}" for reason, number in reasons.items()) + "\n")
    rows = [
        f"| {kind.name} | "
        f"{'nowhere' if found[kind.name]['incomplete shown'] == 'nothing' else kind.shows} |\n"
        for kind in PEERS
    ]
    parts += [SETTINGS, INCOMPLETE + "".join(rows), FAILURES, CHECK]
    return "\n".join(parts)


def _table(found: Results, role: str, reasons: dict[str, int]) -> str:
    columns = [column for column in COLUMNS if column.role == role]
    lines = [
        f"| program | {' | '.join(column.service for column in columns)} |",
        f"|---|{'---|' * len(columns)}",
    ]
    for kind in PEERS:
        cells = (_cell(found[kind.name][column.name], reasons) for column in columns)
        lines.append(f"| {_name(kind, found)} | {' | '.join(cells)} |")
    return "\n".join(lines) + "\n"


def _name(kind: type[Peer], found: Results) -> str:
    return f"{kind.name} {found[kind.name]['version']} ({kind.package})"


def _cell(result: str, reasons: dict[str, int]) -> str:
    if result == PASS:
        return PASS
    short, _, reason = result.partition(": ")
    return f"{short} ({reasons.setdefault(reason, len(reasons) + 1)})"
