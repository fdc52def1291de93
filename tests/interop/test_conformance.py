"""Each row of the conformance statement holds at a running node, asked by other implementations."""

import io
import re
import socket
import ssl
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
import requests
from pydicom import config, dcmwrite
from pydicom.datadict import dictionary_VR, tag_for_keyword
from pydicom.dataset import Dataset, FileMetaDataset
from pydicom.encaps import encapsulate
from pydicom.uid import (
    CTImageStorage,
    ExplicitVRLittleEndian,
    ImplicitVRLittleEndian,
    UID_dictionary,
)
from pynetdicom import AE, build_context, build_role, evt

from conformance_tables import INSTANCE_PATH, SYNTAX_ROOT
from meshpacs.common.addresses import parse_address
from meshpacs.dataset.uids import (
    PATIENT_ROOT_FIND,
    STUDY_ROOT_FIND,
    STUDY_ROOT_GET,
    SYNTAX_KEYWORDS,
)
from meshpacs.dicom.protocol import statuses
from meshpacs.node.core.home import Home
from meshpacs.web.tokens import TokenRole, add_token
from testbed.nodes import single_node
from tests.costs import sampled_rows

pytestmark = [pytest.mark.live, pytest.mark.slow]

STATEMENT = (Path(__file__).parents[2] / "docs" / "conformance.md").read_text(encoding="utf-8")


def rows(table):
    """The rows of a table of the statement, without its heading."""
    lines = re.search(rf"<!-- generated: {table} -->\n((\|.*\n)+)", STATEMENT)[1].splitlines()
    return [[cell.strip().replace("`", "") for cell in line.split("|")[1:-1]] for line in lines[2:]]


def query_keys(level):
    """The keyword, tag and matching of each key that the statement lists for a level."""
    lines = re.search(rf"<!-- generated: {level} keys -->\n((- .*\n)+)", STATEMENT)[1]
    return [
        (keyword, f"{tag_for_keyword(keyword):08X}", matching)
        for matching, keys in re.findall(r"- \*\*(.*)\*\*: (.*)", lines)
        for keyword in keys.split(", ")
    ]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with single_node(tmp_path_factory.mktemp("conformance")) as node:
        node.run("dicom", "tls", "init")
        node.run(
            "dicom", "tls", "issue", "TEST", str(node.home.parent / "tls"), "--host", "127.0.0.1"
        )
        node.configure("dicom.tls_listen", ["127.0.0.1:0"])
        node.up()
        yield node


@contextmanager
def associated(node, contexts, **options):
    """An association in which all these pairs of SOP class and transfer syntax are accepted."""
    proposed = [build_context(*each) for each in contexts]
    association = AE("TEST").associate(
        "127.0.0.1", node.dicom_port, proposed, "MESHPACS", **options
    )
    assert association.is_established
    # Between two quick requests, pynetdicom's own thread may take a response and drop it.
    take = association.dimse.get_msg
    association.dimse.get_msg = lambda block=False: take(block) if block else (None, None)
    try:
        assert not association.rejected_contexts
        yield association
    finally:
        association.release()


def data_set(**values):
    made = Dataset()
    for keyword, value in values.items():
        setattr(made, keyword, value)
    return made


def instance(study, number=1, sop_class=CTImageStorage, syntax=ExplicitVRLittleEndian, **values):
    made = data_set(
        SOPClassUID=sop_class, SOPInstanceUID=f"{study}.1.{number}", StudyInstanceUID=study,
        SeriesInstanceUID=f"{study}.1", PatientID=study,
    )  # fmt: skip
    made.update(data_set(**values))
    made.file_meta = FileMetaDataset()
    made.file_meta.TransferSyntaxUID = syntax
    return made


def store(node, *instances):
    pairs = {(each.SOPClassUID, each.file_meta.TransferSyntaxUID) for each in instances}
    with associated(node, pairs) as association:
        assert {association.send_c_store(each).Status for each in instances} == {0}


def find(association, level, **keys):
    model = PATIENT_ROOT_FIND if level == "PATIENT" else STUDY_ROOT_FIND
    *matches, (final, _) = association.send_c_find(
        data_set(QueryRetrieveLevel=level, **keys), model
    )
    assert (final.Status, {status.Status for status, _ in matches} - {0xFF00}) == (0, set()), keys
    return [match for _, match in matches]


def finding(node):
    models = (PATIENT_ROOT_FIND, STUDY_ROOT_FIND)
    return associated(node, [(each, ExplicitVRLittleEndian) for each in models])


@pytest.fixture(scope="module")
def web(node):
    """A function that sends a request to DICOMweb."""
    home = Home(node.home)
    with requests.Session() as session:
        session.trust_env = False
        session.auth = ("", add_token(home.tokens_file, "test", TokenRole.STAFF))
        root = f"http://{home.running()['web']}/dicomweb"
        yield lambda method, path, **more: session.request(method, root + path, timeout=30, **more)


def test_each_service_is_negotiated_with_the_stated_parameters(node):
    classes = [uid for _, uid, *_ in rows("services") if uid]
    syntaxes = (ExplicitVRLittleEndian, ImplicitVRLittleEndian)
    stated = dict(rows("associations"))
    with associated(node, [(uid, each) for uid in classes for each in syntaxes]) as association:
        acceptor = association.acceptor
        assert acceptor.implementation_class_uid == stated["Implementation Class UID"]
        assert acceptor.implementation_version_name == stated["Implementation Version Name"]
        assert f"{acceptor.maximum_length:,}" == stated["maximum PDU length received"]


def test_each_storage_class_is_stored_and_found(node):
    prefix, *classes = (uid.rstrip("…") for _, uid in rows("storage classes"))
    classes += [
        uid
        for uid, (name, *_) in UID_dictionary.items()
        if uid.startswith(prefix) and "Storage" in name
    ]
    instances = [instance("2.25.1", number, uid) for number, uid in enumerate(classes)]
    for first in range(0, len(instances), 128):
        store(node, *instances[first : first + 128])
    with finding(node) as association:
        found = find(association, "IMAGE", StudyInstanceUID="2.25.1", SOPClassUID="")
    assert sorted(each.SOPClassUID for each in found) == sorted(classes)


def transfer_syntaxes():
    """The rows of the statement, and one for each transfer syntax that is only stored."""
    stated = {row[0]: row for row in rows("transfer syntaxes")}
    return [stated.get(name, [name, uid, "no"]) for name, uid in SYNTAX_KEYWORDS.items()]


@pytest.mark.parametrize(
    ("name", "syntax", "converted"), sampled_rows(transfer_syntaxes(), every=4)
)
def test_each_transfer_syntax_is_stored_and_returned(node, web, name, syntax, converted):
    syntax = syntax.replace("…", f"{SYNTAX_ROOT}.")
    sent = instance(f"2.25.2.{syntax[14:]}", syntax=syntax)
    if converted != "yes":
        sent.add_new("PixelData", "OB", encapsulate([b"frame!"]))
        sent["PixelData"].is_undefined_length = True
    known = sent.file_meta.TransferSyntaxUID.is_transfer_syntax
    if known:
        store(node, sent)
    else:  # pydicom cannot write it, but its encoding is that of all encapsulated ones
        with associated(node, [(CTImageStorage, syntax)]):
            return
    taken = ImplicitVRLittleEndian if converted == "yes" else syntax
    received = []
    keep = (evt.EVT_C_STORE, lambda event: received.append(event.dataset) or 0)
    contexts = [(STUDY_ROOT_GET, ExplicitVRLittleEndian), (CTImageStorage, taken)]
    role = build_role(CTImageStorage, scp_role=True)
    with associated(node, contexts, ext_neg=[role], evt_handlers=[keep]) as association:
        keys = data_set(QueryRetrieveLevel="STUDY", StudyInstanceUID=sent.StudyInstanceUID)
        list(association.send_c_get(keys, STUDY_ROOT_GET))
    assert received == [sent]


VALUES = {
    "AS": ("040Y", "041Y"), "CS": ("ABC", "ABD"), "DA": ("20240115", "20240116"),
    "DT": ("20240115101500", "20240116101500"), "TM": ("101500", "111500"),
    "DS": ("7", "8"), "IS": ("7", "8"), "US": (7, 8),
}  # fmt: skip
"""For a VR, the value that is stored and one that does not match it."""

COUNTED = {"ModalitiesInStudy": "ABC", "SOPClassesInStudy": CTImageStorage}


def values_of(keyword, matching=""):
    vr = dictionary_VR(keyword)
    if vr == "SQ":
        first = re.search(r"\((\w+)", matching)[1]
        return tuple([data_set(**{first: value})] for value in values_of(first))
    if keyword in ("SOPClassUID", *COUNTED):
        return COUNTED.get(keyword, CTImageStorage), "1.2" if vr == "UI" else "ABD"
    if keyword.startswith("NumberOf") and "Related" in keyword:
        return "1", "2"
    return VALUES.get(vr, ("2.25.3", "2.25.4") if vr == "UI" else ("+0100", "+0200"))


def test_each_query_key_is_matched_and_returned_by_c_find_and_qido(node, web):
    levels = "PATIENT", "STUDY", "SERIES", "IMAGE"
    keys = [(level, *row) for level in levels for row in query_keys(level)]
    values = {keyword: values_of(keyword, matching) for _, keyword, _, matching in keys}
    stored = {
        k: right for k, (right, _) in values.items() if "Related" not in k and k not in COUNTED
    }
    store(node, instance("2.25.3", **stored))
    with finding(node) as association:
        for level, keyword, tag, matching in keys:
            right, wrong = values[keyword]
            own = {key: values[key][0] for key in ("PatientID", "IssuerOfPatientID")}
            asked = [right]
            if matching == "wildcard" and keyword not in own:
                asked.append(f"?{right[1:3]}*")
            elif matching in ("range", "list"):
                asked.append(f"{right}-" if matching == "range" else [wrong, right])
            for key in asked:
                with config.disable_value_validation():
                    found = find(association, level, **own | {keyword: key})
                expected = data_set(**{keyword: right})[keyword]
                assert [match[keyword].value for match in found] == [expected.value], keyword
            if matching != "only returned":
                assert not find(association, level, **own | {keyword: wrong}), keyword
            path = {"SERIES": "/series", "IMAGE": "/instances"}.get(level, "/studies")
            query = {"PatientID": own["PatientID"], "includefield": keyword}
            (match,) = web("GET", path, params=query).json()
            assert match[tag]["Value"], keyword


NAMES = {
    "ascii": "Muster", "shift_jis": "ﾔﾏﾀﾞ", "latin_1": "Müller", "iso8859_2": "Dvořák",
    "iso8859_3": "Ħabib", "iso8859_4": "Bērziņš", "iso8859_5": "Иванов", "iso8859_6": "قباني",
    "iso8859_7": "Διονυσιος", "iso8859_8": "שרון", "iso8859_9": "Çağrı", "iso8859_15": "Cœur",
    "tis_620": "นามสกุล", "utf_8": "王Müller", "gb18030": "王", "gbk": "王", "gb2312": "王",
    "iso2022_jp": "山田", "iso2022_jp_2": "鷗", "euc_kr": "홍",
}  # fmt: skip

ESCAPES = {
    "100": b"-A", "101": b"-B", "109": b"-C", "110": b"-D", "144": b"-L", "127": b"-G",
    "126": b"-F", "138": b"-H", "148": b"-M", "203": b"-b", "166": b"-T", "13": b")I",
    "58": b"$)A", "149": b"$)C",
}  # fmt: skip
"""PS3.3 tables C.12-3 and C.12-4. The Japanese codecs write theirs themselves."""


def test_a_name_in_each_character_set_is_found_in_utf_8(node, web):
    terms = [(codec, term) for codec, *both in rows("character sets") for term in both if term]
    for number, (codec, term) in enumerate(terms):
        name, declared = NAMES[codec].encode(codec), term.encode()
        if term.startswith("ISO 2022"):
            escape = ESCAPES.get(term.split()[-1])
            name, declared = (b"\x1b" + escape if escape else b"") + name, b"\\" + declared
        file = io.BytesIO()
        marked = instance(
            f"2.25.5.{number}", SpecificCharacterSet="ISO_IR 100", PatientName="N" * 32
        )
        dcmwrite(file, marked, enforce_file_format=True)
        raw = file.getvalue().replace(b"\x0a\0ISO_IR 100", b"\x10\0" + declared.ljust(16))
        raw = raw.replace(b"N" * 32, name.ljust(32))
        headers = {"Content-Type": "application/dicom"}
        assert web("POST", "/studies", data=raw, headers=headers).status_code == 200
    with finding(node) as association:
        for number, (codec, term) in enumerate(terms):
            keys = {"SpecificCharacterSet": "ISO_IR 192", "PatientName": NAMES[codec]}
            found = find(association, "STUDY", StudyInstanceUID=f"2.25.5.{number}", **keys)
            assert [each.PatientName for each in found] == [NAMES[codec]], term


def test_each_web_transaction_answers_with_a_stated_status(node, web):
    image = instance(
        "2.25.6", Rows=8, Columns=8, BitsAllocated=8, BitsStored=8, HighBit=7, SamplesPerPixel=1,
        PixelRepresentation=0, PhotometricInterpretation="MONOCHROME2", PixelData=bytes(64),
    )  # fmt: skip
    store(node, image)
    names = {
        "study": "2.25.6", "series": "2.25.6.1", "instance": "2.25.6.1.1", "frames": "1",
        "tag": "7FE00010", "workitem": "2.25.7", "aetitle": "TEST",
    }  # fmt: skip
    uri = {"requestType": "WADO", "studyUID": "2.25.6", "seriesUID": "2.25.6.1"}
    item = data_set(
        ScheduledProcedureStepPriority="LOW", ProcedureStepLabel="Read",
        ScheduledProcedureStepStartDateTime="20270101", InputReadinessState="READY",
    )  # fmt: skip
    claim = data_set(ProcedureStepState="IN PROGRESS", TransactionUID="2.25.8")
    file = io.BytesIO()
    dcmwrite(file, image, enforce_file_format=True)
    stow = {"data": file.getvalue(), "headers": {"Content-Type": "application/dicom"}}
    options = {
        "RetrieveByUri": {"params": uri | {"objectUID": names["instance"]}},
        "StoreInstances": stow,
        "StoreStudyInstances": stow,
        "CreateWorkitem": {"json": item.to_json_dict()},
        "UpdateWorkitem": {"json": data_set(ProcedureStepLabel="Report").to_json_dict()},
        "ChangeWorkitemState": {"json": claim.to_json_dict()},
        "ChangeWorkitemStateAsRequester": {"json": claim.to_json_dict()},
    }
    assert web("POST", "/workitems?workitem=2.25.7", json=item.to_json_dict()).status_code == 201
    for name, request, returns, stated in rows("web"):
        method, path = request.replace("…", INSTANCE_PATH).format(**names).split()
        if name == "ChangeWorkitemStateAsRequester":  # the first item is claimed by now
            path = path.replace("2.25.7", "2.25.9")
            web("POST", "/workitems?workitem=2.25.9", json=item.to_json_dict())
        if name == "SuspendGlobalSubscription":
            path = path.replace("2.25.7", "1.2.840.10008.5.1.4.34.5")
            web("POST", path.removesuffix("/suspend"))
        answer = web(method, path, **options.get(name, {}))
        assert (answer.ok, str(answer.status_code) in stated) == (True, True), (name, answer.text)
        assert not answer.content or returns.partition(",")[0] in answer.headers["Content-Type"]


def test_exactly_the_stated_cipher_suites_are_offered(node):
    folder = node.home.parent / "tls"
    context = ssl.create_default_context(cafile=folder / "authority.pem")
    context.check_hostname = False
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    context.load_cert_chain(folder / "TEST.pem", folder / "TEST.key")
    address = parse_address(Home(node.home).running()["dicom_tls"][0])
    accepted = set()
    for cipher in [each["name"] for each in context.get_ciphers() if each["protocol"] != "TLSv1.3"]:
        context.set_ciphers(cipher)
        with suppress(OSError), socket.create_connection(address, 10) as plain:
            context.wrap_socket(plain).close()
            accepted.add(cipher)
    assert accepted == {name for (name,) in rows("cipher suites") if "-RSA-" in name}  # our key


def test_the_statement_has_every_status():
    defined = {v for name, v in vars(statuses).items() if name.isupper() and isinstance(v, int)}
    assert {int(status, 16) for _, status, _ in rows("statuses")} == defined
