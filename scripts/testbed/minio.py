"""Runs MinIO, an S3 store, on loopback, with HTTPS by a private certificate authority."""

import json
import os
import shutil
import ssl
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPSConnection
from itertools import count
from pathlib import Path
from typing import Any

from meshpacs.dicom.x509_certificates import make_authority, make_certificate
from testbed.nodes import Broken, NotHere, free_ports
from testbed.seaweedfs import ACCESS_KEY, READY_S, SECRET_KEY

INSTALLED = Path(__file__).parents[2] / "build" / "minio" / "bin"
"""Where `scripts/setup --peers` puts it."""

REGION = "us-east-1"


class MinIO:
    """The address of a store, its authority's certificate, and a client of boto3."""

    def __init__(self, port: int, authority: Path) -> None:
        import boto3
        from botocore.config import Config

        self.address, self.authority = f"127.0.0.1:{port}", authority
        self._session = boto3.Session(ACCESS_KEY, SECRET_KEY, region_name=REGION)
        self.client: Any = self._session.client(
            "s3",
            endpoint_url=f"https://{self.address}",
            verify=str(authority),
            config=Config(retries={"total_max_attempts": 1}, read_timeout=10, proxies={}),
        )
        self._numbers = count()

    def new_bucket(self, *, lock: bool = False) -> str:
        """Create a bucket, and return its name. With `lock` it allows Object Lock."""
        name = f"bucket-{next(self._numbers)}"
        self.client.create_bucket(Bucket=name, ObjectLockEnabledForBucket=lock)
        return name

    def url(self, bucket: str) -> str:
        return f"https://{self.address}/{bucket}"

    def set_quota(self, bucket: str, size_bytes: int) -> None:
        """Limit a bucket, by MinIO's admin API. 0 lifts the limit."""
        from botocore.auth import S3SigV4Auth
        from botocore.awsrequest import AWSRequest

        path = f"/minio/admin/v3/set-bucket-quota?bucket={bucket}"
        body = json.dumps({"quota": size_bytes, "size": size_bytes, "quotatype": "hard"}).encode()
        request = AWSRequest("PUT", f"https://{self.address}{path}", data=body)
        S3SigV4Auth(self._session.get_credentials(), "s3", REGION).add_auth(request)
        tls = ssl.create_default_context(cafile=self.authority)
        with closing(HTTPSConnection(self.address, timeout=10, context=tls)) as connection:
            connection.request("PUT", path, body, dict(request.headers))
            if (answer := connection.getresponse()).status != 200:
                raise Broken(f"MinIO refuses the quota: {answer.read()!r}")


@contextmanager
def minio(folder: Path) -> Iterator[MinIO]:
    """A running store with its data in a folder.

    Raises:
        NotHere: it is not installed.
    """
    from botocore.exceptions import BotoCoreError, ClientError

    program = shutil.which("minio", path=INSTALLED) or shutil.which("minio")
    if program is None:
        raise NotHere("MinIO is not installed; `scripts/setup --peers` needs micromamba for it.")
    (certificates := folder / "certificates").mkdir(parents=True)
    authority = make_authority("Testbed")
    own = make_certificate(authority, "minio", ["127.0.0.1"])
    (certificates / "public.crt").write_bytes(own.certificate)
    (certificates / "private.key").write_bytes(own.key)
    (folder / "authority.pem").write_bytes(authority.certificate)
    store = MinIO(free_ports(1)[0], folder / "authority.pem")
    command = [program, "server", "--address", store.address, "--certs-dir", certificates, "data"]
    env = {
        "PATH": os.defpath, "HOME": str(folder), "MINIO_UPDATE": "off", "MINIO_BROWSER": "off",
        "MINIO_ROOT_USER": ACCESS_KEY, "MINIO_ROOT_PASSWORD": SECRET_KEY,
    }  # fmt: skip
    with (folder / "log").open("ab") as log:
        process = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=folder, env=env
        )
    try:
        until = time.monotonic() + READY_S
        while True:
            try:
                store.new_bucket()
                break
            except (BotoCoreError, ClientError) as error:
                if process.poll() is not None or time.monotonic() > until:
                    said = (folder / "log").read_text(errors="replace")
                    raise Broken(f"MinIO has not started:\n{said[-2000:]}") from error
                time.sleep(0.1)
        yield store
    finally:
        process.kill()
        process.wait()
