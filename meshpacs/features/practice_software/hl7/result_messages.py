"""Sends a result as an ORU^R01 over MLLP, and reads its acknowledgement."""

import ssl
from collections.abc import Iterator
from datetime import UTC, datetime

import trio

from meshpacs.common import limits
from meshpacs.common.addresses import parse_address
from meshpacs.common.authorities import client_context
from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.common.ids import SECOND
from meshpacs.common.phrases import phrase
from meshpacs.features.practice_software.hl7 import codec
from meshpacs.features.practice_software.hl7.mllp import FrameReader, framed
from meshpacs.features.practice_software.model.results import Begin, Result, ResultRefused
from meshpacs.features.reports.views import ReportView
from meshpacs.node.core.config import Config
from meshpacs.node.core.context import NodeContext
from meshpacs.typed.hl7_charsets import UTF_8

ANSWER_S = 30.0
"""Seconds for connecting, sending and the acknowledgement."""

STUDY = "113014", "DICOM Study", "DCM"
LINK = "IID", "Link to the images", "L"
REPORT = "18748-4", "Diagnostic imaging study", "LN"

WITHDRAWN = "Withdrawn: a report or an image sent for this examination may not be this patient's."

UNHEARD = "No answer from {clinics}. A further report or addendum may exist there."


def result_message(result: Result, config: Config, now: datetime) -> bytes:
    """The message in the version and character set of its order; in UTF-8 if it needs that."""
    order = result.order

    def build(charset: str) -> bytes:
        return codec.build(
            ("ORU", "R01", "ORU_R01"),
            _segments(result, int(config.hl7_accession_field.removeprefix("OBR-"))),
            control_id=result.id,
            now=now,
            sender=(
                order.repeated("application", "MESHPACS"),
                order.repeated("facility", config.name),
            ),
            receiver=(order.source.application, order.source.facility),
            version=order.repeated("version", "2.5.1"),
            charset=charset,
        )

    wanted = build(order.repeated("charset", UTF_8))
    whole = build(UTF_8)
    return wanted if wanted.count(b"?") == whole.count(b"?") else whole


def _segments(result: Result, accession_field: int) -> Iterator[codec.Fields]:
    patient = result.patient
    order = result.order
    reports = result.reports
    placer = (
        (order.numbers.placer, order.repeated("placer_namespace")) if order.numbers.placer else ""
    )
    # Each order of a study has its own accession number.
    accession = order.numbers.accession or result.accession
    numbers: dict[int, codec.Value] = {2: placer, 3: order.numbers.filler or accession}
    # Table 0123: stored and not verified, final, corrected.
    status = "R" if not reports else "C" if reports[1:] or reports[0].is_addendum else "F"
    request: dict[int, codec.Value] = {
        1: "1", 4: (order.repeated("service", "IMAGING"), result.description),
        7: result.date and result.date + result.time, 19: order.repeated("procedure_id"),
        20: order.repeated("step_id"), 24: "RAD", 25: status, accession_field: accession,
    }  # fmt: skip
    observations = [
        ("FT", REPORT, "\n\n".join(_texts(result)), status),
        ("RP", LINK, result.link, "F"),
        ("ST", STUDY, result.study_uid, "F"),
    ]
    observations = [observation for observation in observations if observation[2]]
    if result.withdraws is not None:  # table 0085: the original was wrong, as for another patient
        request[25] = "C"
        observations = [
            ("FT", REPORT, WITHDRAWN, "W"),
            ("RP", LINK, "", "W"),
            ("ST", STUDY, result.study_uid, "W"),
        ]
    if reports:
        request |= {22: f"{_signed(reports[-1]):%Y%m%d%H%M%S%z}", 32: (("", reports[-1].signer),)}
    yield "PID", {
        1: "1", 3: (patient.number, "", "", order.issuer or patient.issuer),
        5: codec.hl7_name(patient.patient_name), 7: patient.birth_date, 8: result.sex,
    }  # fmt: skip
    yield "ORC", {1: "RE", 5: "CM", **numbers}
    yield "OBR", request | {field: value for field, value in numbers.items() if value}
    for number, (kind, code, value, state) in enumerate(observations, 1):
        yield "OBX", {1: str(number), 2: kind, 3: code, 5: value, 11: state}


def _texts(result: Result) -> Iterator[str]:
    """The texts of all reports so far, as a corrected result replaces the receiver's text."""
    reports = result.reports
    for report in reports:
        signature = f"\n-- {report.signer}, {_signed(report):%Y-%m-%d %H:%M}" if reports[1:] else ""
        text = "See the PDF document in the study." if report.is_pdf else report.text
        heading = "Addendum:\n" if report.is_addendum else ""
        yield heading + text + signature
    if result.unheard:
        yield UNHEARD.format(clinics=", ".join(result.unheard))


def _signed(report: ReportView) -> datetime:
    return datetime.fromtimestamp(report.signed_us / SECOND, UTC).astimezone()


async def send_message(context: NodeContext, result: Result, begin: Begin) -> bool:
    """Deliver a result to `hl7.send_to`, on a connection of its own. False: `begin` has said no.

    Raises:
        ResultRefused: the acknowledgement is negative.
        Unavailable: there is none.
    """
    config = context.config.config
    message = result_message(result, config, datetime.now(UTC).astimezone())
    tls = await trio.to_thread.run_sync(_tls_context, context) if config.hl7_send_tls else None
    host, port = parse_address(config.hl7_send_to)
    cause: str = phrase("no acknowledgement")
    try:
        with trio.move_on_after(ANSWER_S):
            async with await trio.open_tcp_stream(host, port) as plain:
                stream = trio.SSLStream(plain, tls, server_hostname=host) if tls else plain
                if isinstance(stream, trio.SSLStream):
                    await stream.do_handshake()
                if not await begin(""):
                    return False
                await stream.send_all(framed(message))
                frames = FrameReader()
                async for chunk in stream:
                    if any(_accepts(frame.data, result.id) for frame in frames.feed(bytes(chunk))):
                        return True
    except (OSError, UnicodeError):  # the latter for an invalid host name
        cause = phrase("no connection")
    except trio.BrokenResourceError as error:
        if isinstance(failed := error.__cause__, ssl.SSLError):
            cause = f"TLS, {getattr(failed, 'verify_message', failed.reason)}".rstrip(".")
    raise Unavailable(
        "The HL7 receiver {address} is not available: {cause}.",
        "Check that it runs, and the settings hl7.send_to, hl7.send_tls and hl7.send_ca.",
    ).format(address=config.hl7_send_to, cause=cause)


def _tls_context(context: NodeContext) -> ssl.SSLContext:
    home = context.home
    authority = context.config.config.hl7_send_ca
    tls = client_context(authority and str(home.folder / authority), "hl7.send_ca")
    if home.tls_key.exists():  # some receivers identify their clients
        tls.load_cert_chain(home.tls_chain, home.tls_key, password="")
    return tls


def _accepts(data: bytes, control_id: str) -> bool:
    """Whether a frame acknowledges the message. Raises `ResultRefused` if it is negative."""
    try:
        answer = codec.parse_leniently(data)
        msa = answer.first("MSA")
        err = answer.first("ERR")
        code = msa.text(1).upper()
        about = msa.text(2)
        text = msa.text(3) or err.text(8) or err.text(3, 2) or err.text(1, 4, 2)
    except LocalFault:
        return False
    if about not in (control_id, ""):  # a receiver that cannot read the message leaves it empty
        return False
    if code in ("AE", "AR", "CE", "CR"):
        raise ResultRefused("The receiver has answered {code}. {text}").format(
            code=code, text=text[: limits.MAX_RESULT_REASON_CHARACTERS]
        )
    return code in ("AA", "CA")
