"""The tables of docs/conformance.md, made from the code. `update_references.py` writes them."""

from collections.abc import Iterable, Iterator
from itertools import groupby
from operator import itemgetter

from pydicom.uid import UID, UID_dictionary

from meshpacs.common import limits
from meshpacs.dataset import uids
from meshpacs.dataset.attributes import ATTRIBUTES, NEVER_MATCHED, NUMBER_VRS, Attribute, element
from meshpacs.dataset.character_sets import CODECS, DESIGNATIONS, codec_of
from meshpacs.dataset.dates import PARSERS
from meshpacs.dataset.uids import Service
from meshpacs.deidentification.instance import METHODS
from meshpacs.dicom import connection
from meshpacs.dicom.protocol import statuses as s
from meshpacs.dicom.protocol.association import ARTIM_US
from meshpacs.dicom.protocol.negotiation import IMPLEMENTATION_VERSION
from meshpacs.dicom.protocol.pdu import APPLICATION_CONTEXT
from meshpacs.dicom.scp.c_find import FIND_WAIT_S
from meshpacs.dicom.scu import requestor
from meshpacs.dicom.tls_key_store import CIPHERS
from meshpacs.query.matching import WILD_CARD_VRS
from meshpacs.web.dicomweb.app import OPERATIONS

Row = tuple[str, ...]

SYNTAX_ROOT = "1.2.840.10008.1.2"
INSTANCE_PATH = "/studies/{study}/series/{series}/instances/{instance}"
"""The tables write `…` for these two, which most of their rows would repeat."""

FIND, RETRIEVE, MPPS = "C-FIND", "C-GET, C-MOVE", "N-CREATE, N-SET"

MPPS_STATUSES = {
    s.SUCCESS: "The step is stored durably.",
    s.INVALID_ATTRIBUTE_VALUE: "The data set is malformed, a status, UID, date or time is "
    "invalid, or an N-SET has another Patient ID.",
    s.PROCESSING_FAILURE: "The step is completed or discontinued (Error ID A710), or the "
    "disk has failed.",
    s.DUPLICATE_INSTANCE: "N-CREATE: the SOP Instance UID is in use.",
    s.NO_SUCH_INSTANCE: "N-SET: there is no such step, or it has expired.",
    s.INVALID_INSTANCE: "N-CREATE: the SOP Instance UID is not a valid UID.",
    s.NO_SUCH_CLASS: "The SOP class is not that of the presentation context.",
    s.MISSING_ATTRIBUTE: "N-CREATE: the status, the Scheduled Step Attributes Sequence or "
    "its Study Instance UID is missing.",
    s.MISSING_ATTRIBUTE_VALUE: "N-CREATE: one of these is empty.",
    s.NOT_AUTHORIZED: "N-SET: another AE title has created the step.",
    s.RESOURCE_LIMITATION: "The request is too large, or there are too many steps.",
}

STATUSES = (
    ("all", s.UNRECOGNIZED_OPERATION, "not an operation of this presentation context or role"),
    ("C-STORE", s.SUCCESS, "stored durably; also for a duplicate or a conflict"),
    ("C-STORE", s.SOP_CLASS_NOT_SUPPORTED, "not the class of the presentation context"),
    ("C-STORE", s.STORE_OUT_OF_RESOURCES, "the disk is full, missing or failing"),
    ("C-STORE", s.STORE_DATA_SET_MISMATCH, "not the announced instance or class"),
    ("C-STORE", s.STORE_CANNOT_UNDERSTAND, "malformed, without one of its UIDs, or past a limit"),
    (FIND, s.SUCCESS, "ended; an Error Comment says [if matches may be missing](#query)"),
    (FIND, s.OUT_OF_RESOURCES, "overloaded, or the archive or worklist is unreadable"),
    (FIND, s.PENDING, "a match"),
    (FIND, s.PENDING_IGNORED_KEYS, "a match; a key was not matched or is not returned"),
    (f"{FIND}, {RETRIEVE}", s.IDENTIFIER_MISMATCH,
     ("level missing, wildcard in a unique key, or (retrieval) a unique key missing, except "
     "PatientID at lower levels")),
    (f"{FIND}, {RETRIEVE}", s.UNABLE_TO_PROCESS,
     ("unreadable identifier; a Patient ID with several issuers or people; no match for a name or "
     "Patient ID [while a clinic is absent](#while-a-clinic-is-absent); with `--incomplete-fails`, "
     "a clinic has not answered")),
    (f"{FIND}, {RETRIEVE}", s.CANCELLED, "cancelled"),
    (RETRIEVE, s.SUCCESS,
     ("all that was found is sent; with zero counts: nothing was found. There is never an Error "
      "Comment, even [while a clinic is absent](#while-a-clinic-is-absent)")),
    (RETRIEVE, s.CANNOT_COUNT_MATCHES, "the mesh could not be queried"),
    (RETRIEVE, s.CANNOT_PERFORM_SUB_OPERATIONS,
     ("none sent, or only the local instances: the study is lost, nothing was found while members "
      "are missing or need a named patient, or the destination is unreachable; see the Error "
      "Comment")),
    (RETRIEVE, s.SUB_OPERATIONS_WARNING,
     ("some sub-operations failed or had warnings; or, as the Error Comment says, `LOST STUDIES "
      "MAY MATCH` the patient, own images have another issuer, a silent clinic is known to have "
      "other instances, an absent one may have more of the patient's studies, some were sent "
      "again in a newer version, or the study was corrected meanwhile; with `--incomplete-fails`, "
      "a clinic has not answered or may withhold studies")),
    (RETRIEVE, s.PENDING, "sub-operations go on"),
    ("C-MOVE", s.MOVE_DESTINATION_UNKNOWN,
     ("the destination is unknown, has no port, or is listed or shared more than once. The "
      "caller's own title is served only at the caller's host")),
    *((MPPS, status, text[:-1].replace("The ", "the ")) for status, text in MPPS_STATUSES.items()),
    ("N-ACTION", s.SUCCESS, "the request is stored; the report follows"),
    ("N-ACTION", s.PROCESSING_FAILURE, "internal error"),
    ("N-ACTION", s.NO_SUCH_INSTANCE, "wrong SOP instance"),
    ("N-ACTION", s.NO_SUCH_ARGUMENT, "no data set"),
    ("N-ACTION", s.INVALID_ARGUMENT,
     "Transaction UID or Referenced SOP Sequence missing or unreadable"),
    ("N-ACTION", s.NO_SUCH_CLASS, "wrong SOP class"),
    ("N-ACTION", s.NO_SUCH_ACTION, "wrong action type"),
    ("N-ACTION", s.RESOURCE_LIMITATION, "too many instances or open requests, or the disk is full"),
    ("N-EVENT-REPORT", s.NO_SUCH_EVENT_TYPE, "a report to this node has a wrong event type"),
    ("Failure Reason", s.PROCESSING_FAILURE,
     "the instance has an undecided conflict, or the disk does not answer"),
    ("Failure Reason", s.NO_SUCH_INSTANCE, "missing or damaged: send it again"),
    ("Failure Reason", s.CLASS_INSTANCE_CONFLICT, "stored with another SOP class"),
    ("Failure Reason", s.SOP_CLASS_NOT_SUPPORTED, "missing, and its SOP class is not supported"),
    ("Failure Reason", s.DUPLICATE_TRANSACTION, "the Transaction UID was used for other instances"),
    ("Failure Reason", s.RESOURCE_LIMITATION,
     ("missing, and the disk is full; or fewer than `dicom.commit_copies` clinics store it after "
     "12 hours, or at once for restricted patients")),
)  # fmt: skip


def tables() -> dict[str, list[Row]]:
    """The rows of each table, by its name. The first row is the heading."""
    return {
        "services": [("SOP class", "UID", "SCP", "SCU", "`--service`"), *_services()],
        "transfer syntaxes": [("transfer syntax", "UID", "converted"), *_transfer_syntaxes()],
        "character sets": [("character set", "alone", "with code extensions"), *_character_sets()],
        "de-identification": [("code", "profile or option"), *METHODS.items()],
        "associations": [("parameter", "value"), *_association_parameters()],
        "limits": [("what", "at most"), *_limits()],
        "statuses": [
            ("of", "status", "meaning"),
            *_grouped((of, f"{status:04X}", meaning) for of, status, meaning in STATUSES),
        ],
        "cipher suites": [("cipher suite of TLS 1.2",), *((each,) for each in CIPHERS)],
        "storage classes": [("SOP class", "UID"), *_storage_classes()],
        "web": [("transaction", "request", "returns", "statuses"), *_web_operations()],
    }


def lists() -> dict[str, list[str]]:
    """The lines of each level's list of query keys: one for each kind of matching."""
    matching_of = itemgetter(1)
    return {
        f"{level} keys": [
            f"- **{matching}**: {', '.join(keyword for keyword, _ in alike)}"
            for matching, alike in groupby(
                sorted(map(_query_key, keys), key=matching_of), matching_of
            )
        ]
        for level, keys in groupby(ATTRIBUTES, lambda key: key.level)
    }


def _grouped(rows: Iterable[Row]) -> Iterator[Row]:
    """The rows, without a first cell that repeats the one above it."""
    for _, (first, *others) in groupby(rows, lambda row: row[0]):
        yield first
        yield from (("", *row[1:]) for row in others)


def _sop_classes() -> Iterator[tuple[UID, Service]]:
    for uid in sorted(UID_dictionary, key=lambda each: list(map(int, each.split(".")))):
        if UID(uid).type == "SOP Class" and (service := uids.service_of(uid)):
            yield UID(uid), service


def _services() -> Iterator[Row]:
    yield "[all storage classes](#storage-sop-classes)", "", "yes", "yes", Service.STORE
    for uid, service in _sop_classes():
        if service is not Service.STORE:
            scu = "no" if service is Service.WORKLIST else "yes"
            yield uid.name.removesuffix(" SOP Class"), uid, "yes", scu, service


def _storage_classes() -> Iterator[Row]:
    prefix, *others = uids.STORAGE_PREFIXES
    yield "every storage class with this prefix, including newer ones", f"{prefix}…"
    for uid in map(UID, others):
        name = uid.name.removesuffix(" SOP Class").replace(" Storage", "")
        yield name + " (retired)" * uid.is_retired, uid


def _transfer_syntaxes() -> Iterator[Row]:
    for keyword, uid in uids.SYNTAX_KEYWORDS.items():
        short = uid.replace(f"{SYNTAX_ROOT}.", "…")
        if uid in uids.UNCOMPRESSED_SYNTAXES:
            yield keyword, short, "yes"
        elif uid in uids.DECODABLE_SYNTAXES:
            yield keyword, short, "with `pixel`"


def _character_sets() -> Iterator[Row]:
    extended = {f"ISO_IR {n}": f"ISO 2022 IR {n}" for n in ("6", "13", *DESIGNATIONS)}
    for term in filter(None, CODECS | extended):
        number = term.removeprefix("ISO_IR ")
        codec = DESIGNATIONS[number][0] if number in DESIGNATIONS else codec_of(term)
        yield str(codec), term if term in CODECS else "", extended.get(term, "")


def _query_key(key: Attribute) -> Row:
    if key.tag in NEVER_MATCHED:
        matching = "only returned"
    elif key.items:
        matching = f"sequence ({', '.join(element(tag).keyword for tag in key.items)})"
    elif key.vr in PARSERS:
        matching = "range"
    elif key.vr in NUMBER_VRS:
        matching = "number"
    else:
        matching = "wildcard" if key.vr in WILD_CARD_VRS else "list" if key.vr == "UI" else "value"
    return key.keyword, matching


def _association_parameters() -> Iterator[Row]:
    yield "Application Context Name", APPLICATION_CONTEXT
    yield "Implementation Class UID", uids.IMPLEMENTATION_CLASS
    yield "Implementation Version Name", IMPLEMENTATION_VERSION
    yield "maximum PDU length received", f"{limits.MAX_PDU_BYTES:,}"
    yield "least maximum PDU length of a peer", f"{limits.MIN_PDU_BYTES:,}"
    yield "associations at once", f"{limits.MAX_ASSOCIATIONS}"
    yield "of these, from one other host", f"{limits.MAX_ASSOCIATIONS_PER_ADDRESS}"
    for what, seconds in (
        ("TLS handshake", limits.TLS_HANDSHAKE_TIMEOUT_S),
        ("ARTIM", ARTIM_US / 1e6),
        ("silence within a message", connection.SILENCE_S),
        ("silence between messages", connection.IDLE_S),
        ("other clinics' answers to a query", FIND_WAIT_S),
        ("connecting as SCU", requestor.CONNECT_S),
        ("A-ASSOCIATE answer as SCU", requestor.ANSWER_S),
    ):
        yield f"timeout: {what}", f"{seconds:.0f} s"


def _limits() -> Iterator[Row]:
    for what, size in (
        ("an instance", limits.MAX_INSTANCE_BYTES),
        ("its header, without values over 64 KiB and per-frame groups; an item counts as 64 bytes",
         limits.MAX_SCANNED_BYTES),
        ("one of its [query keys](#query-keys)", limits.MAX_ATTRIBUTE_BYTES),
        ("an instance that is converted or compared, in memory", limits.MAX_CONVERTED_BYTES),
        ("an identifier of C-FIND, C-GET or C-MOVE", limits.MAX_IDENTIFIER_BYTES),
        ("a data set of storage commitment or MPPS", limits.MAX_COMMITMENT_BYTES),
        ("JSON or XML in one STOW-RS request", limits.MAX_STORED_METADATA_BYTES),
        ("a work item of UPS-RS", limits.MAX_WORK_ITEM_BYTES),
    ):  # fmt: skip
        unit = next(each for each in ("GiB", "MiB", "KiB") if size >= getattr(limits, each.upper()))
        yield what, f"{size // getattr(limits, unit.upper())} {unit}"
    for what, count in (
        ("elements in a header", limits.MAX_HEADER_ELEMENTS),
        ("sequences within each other", limits.MAX_SEQUENCE_DEPTH),
        ("characters of a UID", limits.MAX_UID_CHARACTERS),
        ("values in one key of a query, such as a list of UIDs", limits.MAX_VALUES_PER_KEY),
        ("compression ratio of deflate or zip, above 64 MiB", limits.MAX_COMPRESSION_RATIO),
        ("values in JSON or XML; an object or element counts as four", limits.MAX_PARSED_VALUES),
        ("parts or instances in one STOW-RS request", limits.MAX_STORED_PARTS),
        ("instances in one request of storage commitment or MPPS", limits.MAX_COMMITMENT_INSTANCES),
        ("steps in the worklist", limits.MAX_WORKLIST_STEPS),
        ("scheduled steps in one performed step", limits.MAX_GROUPED_STEPS),
        ("performed steps within 30 days", limits.MAX_PERFORMED_STEPS),
        ("work items of UPS-RS", limits.MAX_WORK_ITEMS),
    ):
        yield what, f"{count:,}"


def _web_operations() -> Iterator[Row]:
    for each in OPERATIONS:
        if not each.path.startswith("/patients/"):
            kinds = (kind.partition('type="')[2].rstrip('"') or kind for kind in each.returns)
            returns = ", ".join(dict.fromkeys(kind.partition("/")[2] for kind in kinds))
            statuses = ", ".join(map(str, sorted(each.statuses)))
            path = each.path.replace(f"{INSTANCE_PATH}/", "…/")
            yield each.name, f"`{each.method} {path}`", returns, statuses
