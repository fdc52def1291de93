"""A fault of one object is told from one of the store, and each names its cause."""

import pytest

from meshpacs.archive.s3 import client as client_module
from meshpacs.archive.s3.client import MARKER, Credentials, S3Client
from meshpacs.archive.s3.faults import refusal
from meshpacs.archive.s3.location import Location
from meshpacs.common import disk
from tests.archive.s3.faulty_store import BROKEN_OFF, faulty_store

REQUESTS = {
    "GET": lambda client: client.get("bad", 0, 4),
    "PUT": lambda client: client.put("bad", [b"data"]),
    "DELETE": lambda client: client.delete("bad"),
}


@pytest.fixture
def store():
    with faulty_store() as store:
        store.objects |= {f"f/{name}": b"data" for name in (MARKER, "bad", "good")}
        yield store


@pytest.fixture
def client(store, monkeypatch):
    monkeypatch.setattr(client_module, "ATTEMPTS", 1)
    return S3Client(Location.parse(store.url), "f", "", Credentials("a", "b"))


@pytest.mark.parametrize(
    ("method", "fault", "kind"),
    [
        ("GET", BROKEN_OFF, disk.ObjectUnreadable),
        ("GET", (500, "InternalError"), disk.ObjectUnreadable),
        ("GET", (503, "SlowDownRead"), disk.ObjectUnreadable),
        ("GET", (403, "AccessDenied"), disk.ObjectUnavailable),
        ("GET", (403, "InvalidObjectState"), disk.ObjectInColdStorage),
        ("PUT", (500, "InternalError"), disk.ObjectUnavailable),
        ("DELETE", (500, "InternalError"), disk.ObjectUnavailable),
        ("DELETE", (403, "AccessDenied", "protected by object lock"), disk.ObjectLocked),
    ],
)
def test_one_bad_object_leaves_the_others_available(store, client, method, fault, kind):
    store.fault = lambda *request: request == (method, "f/bad") and fault
    with pytest.raises(disk.ObjectUnavailable) as raised:
        REQUESTS[method](client)
    assert type(raised.value) is kind
    assert client.get("good", 0, 4) == (b"data", 4)
    assert len(store.objects) == 3


@pytest.mark.parametrize(
    ("method", "fault", "cause"),
    [
        ("GET", BROKEN_OFF, "cannot be reached"),
        ("GET", (500, "InternalError"), "InternalError"),
        ("PUT", (500, "InternalError"), "InternalError"),
        ("PUT", (403, "AccessDenied"), "permissions"),
        ("DELETE", (403, "AccessDenied"), "permissions"),
        ("GET", (503, "SlowDown"), "SlowDown"),
        ("GET", (403, "RequestTimeTooSkewed"), "clocks"),
        ("GET", (400, "ExpiredToken"), "expired"),
        ("GET", (400, "AuthorizationHeaderMalformed"), "region"),
        ("PUT", (403, "QuotaExceeded"), "full"),
        ("PUT", (507, "XMinioStorageFull"), "full"),
    ],
)
def test_a_fault_of_the_store_is_not_blamed_on_an_object(store, client, method, fault, cause):
    store.fault = lambda asked, _: asked == method and fault
    with pytest.raises(disk.BucketUnavailable, match=cause) as raised:
        REQUESTS[method](client)
    assert not isinstance(raised.value, disk.ObjectUnavailable)


def test_a_download_that_fails_once_is_repeated(store, client):
    faults = iter([BROKEN_OFF])
    store.fault = lambda *_: next(faults, None)
    assert client.get("bad", 0, 4) == (b"data", 4)


def test_no_object_is_blamed_in_a_folder_without_the_marker(store, client):
    del store.objects[f"f/{MARKER}"]
    store.fault = lambda _, key: key == "f/bad" and (500, "InternalError")
    with pytest.raises(disk.BucketUnavailable) as raised:
        client.get("bad", 0, 4)
    assert not isinstance(raised.value, disk.ObjectUnavailable)


@pytest.mark.parametrize(
    ("message", "cause"),
    [
        ("Forbidden: Bucket size quota is reached", "is full"),
        ("Cannot upload files, storage cap exceeded.", "is full"),
        ("Transaction cap exceeded", "cap on downloads or requests"),
    ],
)
def test_a_limit_that_only_the_message_names_is_not_blamed_on_permissions(message, cause):
    assert cause in refusal({"Error": {"Code": "AccessDenied", "Message": message}}).what
