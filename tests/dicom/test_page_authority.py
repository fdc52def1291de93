"""The authority that browsers trust vouches for this node only. OpenSSL is the judge."""

import ssl
from contextlib import suppress

import pytest

from meshpacs.dicom import tls_key_store, x509_certificates
from meshpacs.dicom.tls_key_store import create_credentials, read_credentials
from meshpacs.dicom.x509_certificates import KeyAndCertificate, make_authority, make_certificate
from meshpacs.node.core.config import Config
from meshpacs.node.core.home import Home

pytestmark = pytest.mark.expensive

CONFIG, HOST = Config("St.Anna"), "pacs.example.org"


@pytest.fixture
def home(tmp_path, monkeypatch):
    monkeypatch.setattr(x509_certificates, "KEY_BITS", 2048)
    return Home(tmp_path)


def refusal(home, authority, host):
    """Why a client that trusts one authority refuses the page, in a handshake in memory."""
    context = ssl.create_default_context(cadata=authority.decode())
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = context.wrap_bio(down, up, server_hostname=host)
    for side in (client, read_credentials(home).web_context.wrap_bio(up, down, server_side=True)):
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    try:
        client.do_handshake()
    except ssl.SSLCertVerificationError as error:
        return error.verify_message
    return None


def install(home, authority, host):
    issued = make_certificate(authority, "Another one", [host])
    home.tls_key.write_bytes(issued.key)
    home.tls_chain.write_bytes(issued.certificate)


def remedies(home):
    return [e.mend for e in tls_key_store.credential_problems(home, listening=True, https=True)]


@pytest.mark.parametrize("hosts", [[HOST], ["192.0.2.1"], ["PACS", "röntgen.example", "::1"]])
def test_it_vouches_for_the_nodes_hosts_and_for_no_other(home, hosts):
    create_credentials(home, CONFIG, hosts)
    page = KeyAndCertificate(home.page_authority_key.read_bytes(), home.page_authority.read_bytes())
    for host in hosts:
        assert refusal(home, page.certificate, host) is None
        assert refusal(home, home.authority.read_bytes(), host) is None
    for other in ("bank.example.org", "192.0.2.2", "2001:db8::1"):
        install(home, page, other)
        assert "subtree violation" in refusal(home, page.certificate, other)


def test_a_renewal_keeps_it_unless_there_is_a_new_host(home):
    create_credentials(home, CONFIG, [HOST, "::1"])
    first = home.page_authority.read_bytes()
    create_credentials(home, CONFIG, renew=True)
    assert refusal(home, first, HOST) is None
    create_credentials(home, CONFIG, also=["new.example"], renew=True)
    assert refusal(home, home.page_authority.read_bytes(), "new.example") is None


def test_an_older_home_keeps_its_authority_until_it_is_replaced(home):
    create_credentials(home, CONFIG, [HOST])
    for file in home.dicom_tls.glob("page*"):
        file.unlink()
    create_credentials(home, CONFIG, renew=True)
    assert refusal(home, home.authority.read_bytes(), HOST) is None
    assert ["tls page-authority" in each for each in remedies(home)] == [True]
    home.authority_key.unlink()  # it is kept offline
    for_aes = home.tls_chain.read_bytes()
    tls_key_store.replace_page_authority(home, CONFIG)
    assert refusal(home, home.page_authority.read_bytes(), HOST) is None
    assert (remedies(home), home.tls_chain.read_bytes()) == ([], for_aes)


def test_the_clinics_own_certificate_also_serves_the_page(home):
    create_credentials(home, CONFIG, [HOST])
    install(home, theirs := make_authority("Hospital"), HOST)
    assert refusal(home, theirs.certificate, HOST) is None
    assert (read_credentials(home).for_browsers, remedies(home)) == (None, [])
