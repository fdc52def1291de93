"""Each kind of key is read alike, however an editor or a word processor has saved it."""

import base64
import io
import sys

import pytest

from meshpacs.archive.s3.encryption import BucketKey
from meshpacs.archive.s3.home_files import S3HomeFiles
from meshpacs.cli.output import ask_secret
from meshpacs.common.disk import write_secret
from meshpacs.common.errors import LocalFault
from meshpacs.deidentification.key_file import new_key, read_key
from meshpacs.mesh.membership.keys import FounderKey, read_founder_request, write_founder_request
from meshpacs.node.core.home import Home
from meshpacs.web.callers import _token_text

SECRET = bytes(range(32))

ENCODINGS = ("utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be")

PASTED = (
    lambda text: text.replace("-", "–"),
    lambda text: text.replace("-", "\N{NON-BREAKING HYPHEN}"),
    lambda text: f"\ufeff“{text[:9]}\N{SOFT HYPHEN}{text[9:]}”\N{NO-BREAK SPACE}",
)


def pipe(monkeypatch, content):
    stdin = io.TextIOWrapper(io.BufferedReader(io.BytesIO(content)), "utf-8")
    monkeypatch.setattr(sys, "stdin", stdin)


@pytest.mark.parametrize("pasted", PASTED)
def test_dashes_quotes_and_invisible_characters_change_no_key(pasted):
    bucket, founder, token = BucketKey(SECRET), FounderKey(SECRET), "a-token_of-43"
    assert BucketKey.parse(pasted(bucket.text)).text == bucket.text
    assert FounderKey.from_paper(pasted(founder.paper())).public == founder.public
    assert read_founder_request(pasted(write_founder_request(SECRET))) == SECRET
    assert _token_text("Bearer " + pasted(token).encode().decode("latin-1")) == token
    assert _token_text("Basic " + base64.b64encode(f"a:{pasted(token)}".encode()).decode()) == token


@pytest.mark.parametrize("encoding", [*ENCODINGS, "cp1252"])
def test_a_key_file_is_read_in_each_encoding(tmp_path, encoding):
    def saved(file, text):
        file.parent.mkdir(exist_ok=True)
        write_secret(file, f"{text}\r\n".encode(encoding))
        return file

    assert read_key(saved(tmp_path / "key", SECRET.hex("-", 4).replace("-", "–"))) == SECRET
    saved(S3HomeFiles(tmp_path).s3_key, BucketKey(SECRET).text.replace("-", "–"))
    assert S3HomeFiles(tmp_path).key().text == BucketKey(SECRET).text
    saved(Home(tmp_path).token_file, "a-token")
    assert Home(tmp_path).admin_token() == "a-token"


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_piped_secrets_are_read_in_each_encoding_and_keep_their_dashes(monkeypatch, encoding):
    pipe(monkeypatch, "first\r\nsüd – 1\r\n".encode(encoding))
    assert [ask_secret("Key"), ask_secret("Password")] == ["first", "süd – 1"]


def test_each_mistyped_digit_of_a_new_key_for_pseudonyms_is_noticed(tmp_path):
    key, file = new_key().hex(), tmp_path / "key"
    for at, digit in enumerate(key):
        file.write_text(f"{key[:at]}{int(digit, 16) ^ 1:x}{key[at + 1 :]}")
        with pytest.raises(LocalFault, match="mistyped"):
            read_key(file)
    file.write_text(key.upper())
    assert read_key(file).hex() == key
