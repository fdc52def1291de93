"""The errors of a real store, MinIO behind a private certificate authority, name their cause."""

import datetime as dt
import shutil

import pytest
import trio

from meshpacs.archive.s3 import client
from meshpacs.archive.s3.home_files import S3HomeFiles
from meshpacs.common.disk import ObjectLocked
from meshpacs.common.errors import MeshError
from meshpacs.node.core.config_change import change_settings
from meshpacs.operation.s3.bucket_setup import S3Setup
from testbed.minio import minio
from testbed.nodes import NotHere
from tests.node.whole_nodes import study
from tests.operation.s3.test_service import LOGIN, connect, exported, mesh, problems, settled
from tests.waiting import HANG_S

pytestmark = [pytest.mark.slow, pytest.mark.live, pytest.mark.timeout(240)]

__all__ = ["mesh"]


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    try:
        with minio(tmp_path_factory.mktemp("minio")) as store:
            yield store
    except NotHere as error:
        pytest.skip(str(error))


@pytest.fixture
async def nord(mesh, store, monkeypatch):
    monkeypatch.setattr(client, "ATTEMPTS", 1)
    monkeypatch.setattr(client, "PAUSE_S", 0)
    node = await mesh.founder()
    await trust(node, store.authority)
    return node


async def trust(node, file):
    change_settings(node.home.config, {"archive.ca": str(file)})
    await node.service.reload()


async def refusal(node, url, login=LOGIN):
    with pytest.raises(MeshError) as raised:
        await trio.to_thread.run_sync(
            lambda: S3Setup(node.home).connect(url, login, None, 0, new=False)
        )
    return str(raised.value)


async def reported(node, cause):
    with trio.fail_after(HANG_S):
        while cause not in await problems(node) + (await node.service.s3.view()).problem:
            await trio.sleep(0.02)


async def test_one_setting_adds_a_private_authority_and_needs_no_restart(nord, store, tmp_path):
    url = store.url(store.new_bucket())
    await trust(nord, "")
    assert "config set archive.ca" in await refusal(nord, url)
    await trust(nord, tmp_path / "ca.pem")
    assert "ca.pem has no readable certificate" in await refusal(nord, url)
    shutil.copy(store.authority, tmp_path / "ca.pem")
    await connect(nord, url)
    await settled(nord)
    assert client.default_authorities() in S3HomeFiles(nord.home.folder).trusted.read_text()

    await trust(nord, "")
    await nord.take_in(tmp_path / "1", {"1": study(1)})
    await reported(nord, "an authority that this node does not know")
    await trust(nord, tmp_path / "ca.pem")
    await settled(nord, problem="")

    await nord.stop()
    (tmp_path / "ca.pem").unlink()
    await nord.start()
    await nord.take_in(tmp_path / "2", {"2": study(2)})
    await settled(nord, problem="")
    assert await exported(nord, 1)


async def test_wrong_credentials_and_addresses_are_told_apart(nord, store):
    url = store.url(store.new_bucket())
    assert "does not know the access key" in await refusal(nord, url, ("nobody", LOGIN[1]))
    assert "secret key for S3 is wrong" in await refusal(nord, url, (LOGIN[0], "mistyped"))
    assert "no bucket of this name" in await refusal(nord, store.url("absent"))
    assert "a different host name" in await refusal(nord, url.replace("127.0.0.1", "localhost"))
    assert "https://" in await refusal(nord, url.replace("https:", "http:"))


@pytest.mark.parametrize("hours", [-2, 2])
async def test_a_wrong_clock_is_named(nord, store, monkeypatch, hours):
    from botocore.auth import SIGV4_TIMESTAMP, SigV4Auth

    url, modify = store.url(store.new_bucket()), SigV4Auth._modify_request_before_signing

    def with_wrong_time(signer, request):
        wrong = dt.datetime.now(dt.UTC) + dt.timedelta(hours=hours)
        request.context["timestamp"] = wrong.strftime(SIGV4_TIMESTAMP)
        modify(signer, request)

    monkeypatch.setattr(SigV4Auth, "_modify_request_before_signing", with_wrong_time)
    assert "The clocks of this host and of the S3 store differ" in await refusal(nord, url)


async def test_a_bucket_that_locks_every_object_is_refused(nord, store):
    name, rule = (
        store.new_bucket(lock=True),
        {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 1}},
    )
    store.client.put_object_lock_configuration(
        Bucket=name, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", "Rule": rule}
    )
    assert "Object Lock forbids deleting" in await refusal(nord, store.url(name))


async def test_a_locked_object_is_a_fault_of_that_object(nord, store, tmp_path):
    await connect(nord, store.url(name := store.new_bucket(lock=True)))
    await nord.take_in(tmp_path / "1", {"1": study(1)})
    await settled(nord)
    for each in store.client.list_objects_v2(Bucket=name)["Contents"]:
        store.client.put_object_legal_hold(Bucket=name, Key=each["Key"], LegalHold={"Status": "ON"})
    files = S3HomeFiles(nord.home.folder)
    bucket = files.bucket(files.address())
    ((content, *_),) = await trio.to_thread.run_sync(list, bucket.listing())
    with pytest.raises(ObjectLocked):
        await trio.to_thread.run_sync(bucket.delete, content)


async def test_images_wait_on_the_disk_while_the_bucket_is_full(nord, store, tmp_path):
    await connect(nord, store.url(name := store.new_bucket()))
    await settled(nord)
    await trio.to_thread.run_sync(store.set_quota, name, 100)
    await nord.take_in(tmp_path / "1", {"1": study(1)})
    await reported(nord, "The S3 bucket is full")
    assert await exported(nord, 1)
    await trio.to_thread.run_sync(store.set_quota, name, 0)
    await settled(nord, problem="")
