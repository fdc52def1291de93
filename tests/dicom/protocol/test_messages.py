"""Command sets, messages in fragments, statuses and SOP classes (PS3.7 6.3, PS3.8 annex E)."""

import io
import struct
from contextlib import suppress

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pydicom.dataset import Dataset
from pydicom.filebase import DicomBytesIO
from pydicom.filereader import read_dataset
from pydicom.filewriter import write_dataset

from meshpacs.common.limits import MAX_COMMAND_BYTES
from meshpacs.dataset.uids import (
    QUERY_RETRIEVE,
    STUDY_ROOT_FIND,
    STUDY_ROOT_GET,
    STUDY_ROOT_MOVE,
    VERIFICATION,
    Service,
    has_extended_negotiation,
    service_of,
)
from meshpacs.dicom.protocol.messages import (
    COMMANDS,
    ActionRequest,
    CancelRequest,
    Command,
    DataSetFragment,
    EchoRequest,
    EchoResponse,
    EventReportRequest,
    FindResponse,
    GetResponse,
    MessageReader,
    MoveRequest,
    ReceivedCommand,
    StoreRequest,
    StoreResponse,
    UnknownRequest,
    UnknownResponse,
    command_pdus,
    data_pdus,
    decode,
    encode,
)
from meshpacs.dicom.protocol.pdu import PdvFragment
from meshpacs.dicom.protocol.pdu_reader import PduReader
from meshpacs.dicom.protocol.statuses import (
    CANCELLED,
    PENDING,
    PENDING_IGNORED_KEYS,
    STORE_OUT_OF_RESOURCES,
    SUB_OPERATIONS_WARNING,
    SUCCESS,
    MalformedMessage,
    is_pending,
    is_warning,
)

STORE = StoreRequest(has_data=True, message_id=1, sop_class="1.2", sop_uid="1.3")
ECHO = EchoRequest(message_id=2, sop_class="1.2.840.10008.1.1")


def fragment(
    data: bytes, *, context: int = 1, command: bool = False, last: bool = True
) -> PdvFragment:
    return PdvFragment(context, command, last, memoryview(data))


@settings(max_examples=100, deadline=None)
@given(st.integers(1, 60), st.integers(1, 60), st.binary(max_size=200), st.integers(1, 50))
def test_messages_are_read_from_fragments_of_any_size(
    max_fragment: int, max_fragment_bytes: int, data: bytes, cut: int
) -> None:
    stream = command_pdus(1, STORE, max_fragment)
    stream += b"".join(head + bytes(body) for head, body in data_pdus(1, data, max_fragment_bytes))
    stream += command_pdus(3, ECHO, max_fragment)
    reader, assembly = PduReader(), MessageReader({1, 3})
    begun, pieces = [], [b""]
    for start in range(0, len(stream), cut):
        for event in reader.feed(memoryview(stream[start : start + cut])):
            assert isinstance(event, PdvFragment)
            match assembly.take(event):
                case ReceivedCommand(context, command):
                    begun.append((context, command))
                case DataSetFragment(view, last):
                    pieces[-1] += bytes(view)
                    if last:
                        pieces.append(b"")
                case None:
                    pass
    assert begun == [(1, STORE), (3, ECHO)]
    assert pieces == [data, b""]


def test_only_the_end_of_a_data_set_is_marked_last() -> None:
    heads = [head for head, _ in data_pdus(1, b"abcdef", 4, last=False)]
    assert [head[-1] for head in heads] == [0, 0]
    heads = [head for head, _ in data_pdus(1, b"abcdef", 4)]
    assert [head[-1] for head in heads] == [0, 2]


def begun() -> MessageReader:
    assembly = MessageReader({1, 3})
    assembly.take(fragment(encode(STORE), command=True))
    return assembly


@pytest.mark.parametrize(
    ("wrong", "word"),
    [
        (fragment(b"", context=5), "context 5"),
        (fragment(b"", context=3), "previous one was complete"),
        (fragment(b"", command=True), "wrong order"),
    ],
)
def test_a_fragment_of_another_message_is_refused_within_a_message(
    wrong: PdvFragment, word: str
) -> None:
    with pytest.raises(MalformedMessage, match=word):
        begun().take(wrong)


def test_data_before_any_command_is_refused() -> None:
    with pytest.raises(MalformedMessage, match="wrong order"):
        MessageReader({1}).take(fragment(b"x"))


def test_the_size_of_a_command_set_is_limited() -> None:
    assembly = MessageReader({1})
    assembly.take(fragment(b"\0" * MAX_COMMAND_BYTES, command=True, last=False))
    with pytest.raises(MalformedMessage, match="more than"):
        assembly.take(fragment(b"\0", command=True, last=False))


def test_a_message_may_consist_of_a_command_set_alone() -> None:
    assembly = MessageReader({1, 3})
    assert assembly.take(fragment(encode(ECHO), command=True)) == ReceivedCommand(1, ECHO)
    assert assembly.take(fragment(encode(ECHO), context=3, command=True)) == ReceivedCommand(
        3, ECHO
    )


def test_a_message_lasts_from_its_first_fragment_to_its_last() -> None:
    assembly = MessageReader({1})
    assert not assembly.mid_message
    whole = encode(STORE)
    assembly.take(fragment(whole[:9], command=True, last=False))
    assert is_amid(assembly)
    assembly.take(fragment(whole[9:], command=True))
    assert is_amid(assembly)
    assembly.take(fragment(b"x"))
    assert not is_amid(assembly)


def is_amid(assembly: MessageReader) -> bool:
    """Read it again: the type checker does not see that calls change it."""
    return assembly.mid_message


# ---------------------------------------------------------------- command sets


UIDS = st.integers(0, 10**30).map(lambda number: f"2.25.{number}")
SHORTS = st.integers(0, 65535)
FIELDS: dict[str, st.SearchStrategy[object]] = {
    "sop_class": UIDS,
    "requested_sop_class": UIDS,
    "sop_uid": UIDS,
    "requested_sop_uid": UIDS,
    "message_id": SHORTS,
    "responded_id": SHORTS,
    "priority": st.integers(0, 2),
    "status": SHORTS,
    "offending": st.lists(st.integers(0, 2**32 - 1), max_size=3).map(tuple),
    "comment": st.text("abc ~", max_size=64).map(str.strip),
    "destination": st.just("STORESCP"),
    "originator": st.just("MOVER"),
    "originator_id": SHORTS,
    "event_type": st.integers(1, 2),
    "action_type": st.just(1),
    "remaining": st.none() | SHORTS,
    "completed": SHORTS,
    "failed": SHORTS,
    "warning": SHORTS,
}


@st.composite
def commands(draw: st.DrawFn) -> Command:
    kind = draw(st.sampled_from(sorted(COMMANDS.values(), key=lambda kind: kind.FIELD)))
    names = [name for name in kind.__struct_fields__ if name in FIELDS]
    values = {name: draw(FIELDS[name]) for name in names}
    return kind(has_data=kind.REQUIRES_DATA or draw(st.booleans()), **values)


@pytest.mark.expensive
@settings(max_examples=300, deadline=None)
@given(commands())
def test_a_command_set_is_decoded_as_it_was_encoded(command: Command) -> None:
    assert decode(encode(command)) == command


@settings(max_examples=100, deadline=None)
@given(commands())
def test_pydicom_decodes_our_command_sets(command: Command) -> None:
    data = encode(command)
    found = read_dataset(io.BytesIO(data), is_implicit_VR=True, is_little_endian=True)
    assert found.CommandGroupLength == len(data) - 12
    assert found.CommandField == command.FIELD
    assert (found.CommandDataSetType != 0x0101) is command.has_data
    assert [e.tag for e in found] == sorted(e.tag for e in found)
    if hasattr(command, "message_id"):
        assert found.MessageID == command.message_id
    if hasattr(command, "status"):
        assert found.Status == command.status


def encoded_by_pydicom(**fields: object) -> bytes:
    data = Dataset()
    for name, value in fields.items():
        setattr(data, name, value)
    out = DicomBytesIO()
    out.is_little_endian, out.is_implicit_VR = True, True
    write_dataset(out, data)
    return out.getvalue()


def test_a_command_set_of_pydicom_is_decoded() -> None:
    data = encoded_by_pydicom(
        AffectedSOPClassUID="1.2.840.10008.5.1.4.1.1.2",
        CommandField=1,
        MessageID=7,
        Priority=2,
        CommandDataSetType=0,
        AffectedSOPInstanceUID="1.2.3",
        MoveOriginatorApplicationEntityTitle="WS",
        MoveOriginatorMessageID=9,
    )
    assert decode(data) == StoreRequest(
        has_data=True,
        message_id=7,
        sop_class="1.2.840.10008.5.1.4.1.1.2",
        sop_uid="1.2.3",
        priority=2,
        originator="WS",
        originator_id=9,
    )


@settings(max_examples=400, deadline=None)
@given(st.binary(max_size=80))
def test_random_bytes_raise_only_malformed_message(garbage: bytes) -> None:
    with suppress(MalformedMessage):
        decode(garbage)


@pytest.mark.expensive
@settings(max_examples=400, deadline=None)
@given(commands(), st.data())
def test_damaged_command_sets_raise_only_malformed_message(
    command: Command, data: st.DataObject
) -> None:
    broken = bytearray(encode(command))
    for _ in range(data.draw(st.integers(1, 4))):
        broken[data.draw(st.integers(0, len(broken) - 1))] = data.draw(st.integers(0, 255))
    with suppress(MalformedMessage):
        decode(broken)


def element(number: int, value: bytes, group: int = 0) -> bytes:
    return struct.pack("<HHL", group, number, len(value)) + value


STORE_BYTES = (
    element(0x0002, b"1.2.3\0") + element(0x0100, b"\1\0") + element(0x0110, b"\1\0")
    + element(0x0800, b"\1\0") + element(0x1000, b"1.2.4\0")
)  # fmt: skip


@pytest.mark.parametrize(
    ("data", "word"),
    [
        (b"\0\0\0\1", "within the header"),
        (element(0x0100, b"\1\0", group=8), r"\(0008,0100\)"),
        (struct.pack("<HHL", 0, 0x100, 9) + b"\1\0", r"0000,0100\) is longer"),
        (b"", "Command Field"),
        (element(0x0100, b"\1"), "Command Field"),
        (element(0x0100, b"\1\0"), "Data Set Type"),
        (STORE_BYTES.replace(b"1.2.4\0", b"1.2\n4\0"), r"0000,1000\) is not a valid UI"),
        (STORE_BYTES.replace(b"1.2.4\0", b"1.2\xe44\0"), r"0000,1000\) is not a valid UI"),
        (STORE_BYTES[:44], r"StoreRequest lacks \(0000,1000\)"),
        (STORE_BYTES.replace(b"\0\x08\2\0\0\0\1\0", b"\0\x08\2\0\0\0\1\1"), "has no data set"),
        (element(0x0100, b"\x50\x81") + element(0x0800, b"\1\1"), "Field 8150"),
    ],
)
def test_the_error_names_the_invalid_element(data: bytes, word: str) -> None:
    with pytest.raises(MalformedMessage, match=word):
        decode(data)


def test_elements_that_a_message_does_not_have_are_ignored() -> None:
    assert decode(element(0, b"\1\0\0\0") + element(1, b"\0\0\0\0") + STORE_BYTES) == decode(
        STORE_BYTES
    )


def test_an_unsupported_request_can_be_answered() -> None:
    found = decode(
        element(0x0100, b"\x50\x01") + element(0x0110, b"\7\0") + element(0x0800, b"\1\1")
    )
    assert found == UnknownRequest(field=0x0150, message_id=7)
    answer = encode(UnknownResponse(field=0x8150, responded_id=7, status=0x0211))
    assert element(0x0100, b"\x50\x81") in answer


def test_missing_numbers_of_sub_operations_are_not_encoded() -> None:
    done = GetResponse(responded_id=1, status=SUCCESS, completed=3, failed=0, warning=0)
    assert element(0x1020, b"\0\0") not in encode(done)
    assert element(0x1022, b"\0\0") in encode(done)


def test_an_error_comment_is_cut_to_64_characters() -> None:
    found = decode(encode(FindResponse(responded_id=1, status=0xA900, comment="é" + "x" * 99)))
    assert isinstance(found, FindResponse)
    assert found.comment == "?" + "x" * 63


def test_a_move_originator_message_id_needs_a_move_originator() -> None:
    alone = StoreRequest(has_data=True, message_id=1, sop_class="1.2", sop_uid="1.3")
    assert b"\x31\x10" not in encode(alone)


def test_the_command_field_of_a_response_is_that_of_the_request_with_the_high_bit() -> None:
    for request, answer in ((EchoRequest, EchoResponse), (StoreRequest, StoreResponse)):
        assert request.FIELD | 0x8000 == answer.FIELD
    assert {CancelRequest, MoveRequest, ActionRequest, EventReportRequest} <= set(COMMANDS.values())


def test_elements_of_other_groups_after_the_command_set_are_ignored() -> None:
    """Orthanc sends (0008,0058) there at the end of a C-GET with failures."""
    answer = GetResponse(responded_id=3, status=0xB000, completed=1, failed=1)
    behind = element(0x0000, b"\x0c\0\0\0", group=8) + element(0x0058, b"1.2\0", group=8)
    assert decode(encode(answer) + behind) == answer
    with pytest.raises(MalformedMessage, match=r"\(0008,0058\) is longer"):
        decode(encode(answer) + behind[:-1])


@pytest.mark.parametrize(
    ("status", "kind"),
    [
        (SUCCESS, ""), (CANCELLED, ""), (PENDING, "pending"), (PENDING_IGNORED_KEYS, "pending"),
        (SUB_OPERATIONS_WARNING, "warning"), (0x0107, "warning"), (0xB007, "warning"),
        (STORE_OUT_OF_RESOURCES, ""), (0x0110, ""), (0xC001, ""),
    ],
)  # fmt: skip
def test_a_status_is_pending_or_a_warning_or_neither(status: int, kind: str) -> None:
    kinds = {"pending": is_pending, "warning": is_warning}
    assert [name for name, test in kinds.items() if test(status)] == ([kind] if kind else [])


def test_each_sop_class_belongs_to_its_service() -> None:
    assert service_of(VERIFICATION) is Service.ECHO
    assert service_of(STUDY_ROOT_FIND) is Service.FIND
    assert service_of("1.2.840.10008.5.1.4.1.1.2") is Service.STORE
    assert service_of("1.2.840.10008.5.1.4.39.1") is Service.STORE
    assert service_of("1.2.840.10008.5.1.4.31") is Service.WORKLIST
    assert service_of("1.2.840.10008.5.1.4.33") is None
    private = "1.2.276.0.19.55.1.5.1.1.1"
    assert service_of(private) is None
    assert service_of(private, {private}) is Service.STORE
    from pydicom.uid import UID

    for uid, found in QUERY_RETRIEVE.items():
        assert found.service.upper() in UID(uid).name.upper()
        assert ("Patient" in UID(uid).name) is (len(found.levels) == 4)


def test_every_storage_sop_class_of_pynetdicom_is_known() -> None:
    from pynetdicom.sop_class import _STORAGE_CLASSES

    missing = [
        name for name, uid in _STORAGE_CLASSES.items() if service_of(uid) is not Service.STORE
    ]
    assert missing == []


def test_only_c_find_has_the_extended_negotiation_of_queries() -> None:
    """Of C-MOVE and C-GET the same bytes mean other things (PS3.4 C.5.2.1, C.5.3.1)."""
    assert has_extended_negotiation(STUDY_ROOT_FIND)
    assert not has_extended_negotiation(STUDY_ROOT_MOVE)
    assert not has_extended_negotiation(STUDY_ROOT_GET)


def test_a_response_in_small_fragments_keeps_its_offending_elements() -> None:
    response = FindResponse(responded_id=1, status=0xA900, offending=(0x0010_0010, 0x0008_0052))
    fragments = PduReader().feed(memoryview(command_pdus(1, response, 10)))
    *incomplete, last = map(MessageReader({1}).take, fragments)
    assert set(incomplete) == {None}
    assert last == ReceivedCommand(1, response)
