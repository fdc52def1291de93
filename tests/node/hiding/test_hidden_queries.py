"""The outer query has nothing of a patient, and only a partner opens the envelope."""

import pytest
from nacl.public import PrivateKey

from meshpacs.common.limits import MAX_NAMED_PATIENTS, MAX_QUERY_BYTES
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import PATIENT_NAME, Level
from meshpacs.mesh.protocol.codec import pack
from meshpacs.node.hiding import hidden_queries as hidden
from meshpacs.query.naming import BIRTH_DATE
from meshpacs.query.parser import parse_query
from meshpacs.query.query import Hidden, NamedPatient, Order, Query, Rules

ORIGIN = b"n" * 32
SECRET = "Geheim"


def query(*keys, rules=None, **more):
    return replace(parse_query(keys, Level.STUDY, rules=rules), **more)


@pytest.mark.parametrize(
    "true_query",
    [
        query(f"PatientName={SECRET}*"),
        query(f"PatientID={SECRET}"),
        query(f"AccessionNumber={SECRET}"),
        query(f"StudyID={SECRET}"),
        query("PatientID=1", f"StudyDescription={SECRET}"),
        query("StudyInstanceUID=1.2", f"PatientID={SECRET}"),
        query(f"ReferringPhysicianName={SECRET}", named=(NamedPatient("A^B", "19700102"),)),
        query(named=(NamedPatient(f"{SECRET}^Eva", "19700102"),)),
        query(text=SECRET),
        query("PatientID=1", order=Order("description", descending=False, after=(SECRET, "1.2"))),
        query("PatientID=1", order=Order("referrer", descending=False, after=(SECRET, "1.2"))),
        query(order=Order("patient", descending=False, after=(SECRET, "1.2"))),
        query(order=Order("accession", descending=False, after=(SECRET, "1.2"))),
    ],
)
def test_the_outer_query_has_no_secret(true_query):
    assert hidden.has_secrets(true_query)
    assert SECRET.encode() not in pack(hidden.outer_query(true_query))


@pytest.mark.parametrize(
    "keys",
    [
        (),
        ("StudyDate=20240101-", "ModalitiesInStudy=CT"),
        ("StudyDescription=Knee",),
        ("PatientName=*",),
    ],
)
def test_a_query_without_a_patient_has_no_secrets(keys):
    assert not hidden.has_secrets(query(*keys))


def test_the_asker_matches_the_secret_keys():
    matches = hidden.row_matcher(query("PatientName=Mus*", "StudyDate=20240101"))
    assert matches({PATIENT_NAME: ("Muster^Eva",)})
    assert not matches({PATIENT_NAME: ("Klee^Eva",)})


def test_no_row_matches_a_text_or_a_secret_key_below_the_level():
    below = query("PatientID=1", "SeriesDescription=T1", rules=Rules(relational=True))
    assert not hidden.can_match_rows(below)
    assert not hidden.row_matcher(below)({})
    assert not hidden.row_matcher(query(text="knee"))({})


def test_only_a_partner_opens_the_envelope_and_only_for_its_origin():
    partner, non_partner = PrivateKey(b"p" * 32), PrivateKey(b"s" * 32)
    true_query = query(f"PatientName={SECRET}")
    content = hidden.envelope_content(ORIGIN, true_query)
    envelope = hidden.seal(content, [bytes(partner.public_key)])

    def opened(key, origin=ORIGIN, position=0):
        keys = {"public": bytes(key.public_key), "private": bytes(key)}
        return hidden.open_envelope(envelope, position, origin, **keys)

    assert len(content) == 256
    assert opened(partner) == true_query
    assert opened(non_partner) is opened(partner, b"w" * 32) is opened(partner, position=1) is None


def test_a_query_with_the_most_long_names_fits():
    born = [f"{1900 + number}0102" for number in range(MAX_NAMED_PATIENTS)]
    named = tuple(NamedPatient("ä" * 32 + "^" + "ü" * 31, day) for day in born)
    true_query = Query(Level.STUDY, ((BIRTH_DATE, tuple(born)),), named=named)
    partners = [bytes([number]) * 32 for number in range(1, 11)]
    envelope = hidden.seal(hidden.envelope_content(ORIGIN, true_query), partners)
    part = Hidden(tuple(range(896, 1024)), tuple(partners), envelope)
    assert len(pack(replace(hidden.outer_query(true_query), hidden=part))) < MAX_QUERY_BYTES - 1024
