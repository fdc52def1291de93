"""Tokens of programs: only digests are stored, and a change takes effect at once."""

import errno
from concurrent.futures import ThreadPoolExecutor

import pytest
from structlog.testing import capture_logs

from meshpacs.common.errors import Damaged, LocalFault
from meshpacs.web.tokens import TokenFile, TokenRole, add_token, read_tokens, remove_token


def test_a_token_is_found_until_it_is_removed(tmp_path):
    file = tmp_path / "tokens.json"
    running = TokenFile(file)
    assert running.find("") is None
    text = add_token(file, "ohif", TokenRole.VIEWER)
    add_token(file, "import", TokenRole.STAFF)
    found = running.find(text)
    assert found is not None
    assert (found.name, found.role) == ("ohif", TokenRole.VIEWER)
    assert running.find(text[:-1]) is None
    remove_token(file, "ohif")
    assert running.find(text) is None
    assert [token.name for token in read_tokens(file)] == ["import"]


def test_the_file_has_no_token_and_is_private(tmp_path):
    file = tmp_path / "tokens.json"
    text = add_token(file, "ohif", TokenRole.VIEWER)
    assert text not in file.read_text(encoding="utf-8")
    assert not file.stat().st_mode & 0o077


def test_names_are_unique_and_printable(tmp_path):
    file = tmp_path / "tokens.json"
    add_token(file, "ohif", TokenRole.VIEWER)
    with pytest.raises(LocalFault, match="already has a token"):
        add_token(file, "ohif", TokenRole.STAFF)
    for name in ("", " ", "a\nb"):
        with pytest.raises(LocalFault, match="cannot be the name"):
            add_token(file, name, TokenRole.VIEWER)
    with pytest.raises(LocalFault, match="no token 'dwv'"):
        remove_token(file, "dwv")


def test_a_broken_file_admits_nobody_and_is_named_in_the_log(tmp_path):
    file = tmp_path / "tokens.json"
    text = add_token(file, "ohif", TokenRole.VIEWER)
    running = TokenFile(file)
    assert running.find(text)
    file.write_text("{")
    with capture_logs() as logs:
        assert running.find(text) is None
        assert running.find(text) is None
    assert [line["event"] for line in logs] == ["file_not_usable"]
    assert str(file) in logs[0]["what"]
    with pytest.raises(Damaged):
        read_tokens(file)


def test_a_file_that_others_could_read_is_used_again_once_they_cannot(tmp_path):
    file = tmp_path / "tokens.json"
    text = add_token(file, "ohif", TokenRole.VIEWER)
    running = TokenFile(file)
    file.chmod(0o644)
    assert running.find(text) is None
    file.chmod(0o600)
    assert running.find(text)


def test_a_file_that_could_not_be_opened_is_read_again(tmp_path, monkeypatch):
    file = tmp_path / "tokens.json"
    text = add_token(file, "ohif", TokenRole.VIEWER)
    running = TokenFile(file)

    def fail(_file):
        raise OSError(errno.EMFILE, "Too many open files")

    with monkeypatch.context() as patch:
        patch.setattr("meshpacs.common.json_file.read_secret", fail)
        assert running.find(text) is None
    assert running.find(text)


def test_tokens_that_are_added_at_once_are_all_kept(tmp_path):
    file = tmp_path / "tokens.json"
    names = [f"program {number}" for number in range(8)]
    with ThreadPoolExecutor(8) as threads:
        texts = list(threads.map(lambda name: add_token(file, name, TokenRole.VIEWER), names))
    assert [TokenFile(file).find(text).name for text in texts] == names
