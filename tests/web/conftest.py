"""A browser for the tests of pages, and passwords that are quick to check."""

import shutil
from collections.abc import Iterator

import pytest
from nacl.pwhash import argon2id
from playwright.sync_api import Browser, sync_playwright


@pytest.fixture(autouse=True)
def quick_digests() -> Iterator[pytest.MonkeyPatch]:
    """Make the digests of passwords cheap. Each takes a tenth of a second otherwise."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(argon2id, "OPSLIMIT_INTERACTIVE", argon2id.OPSLIMIT_MIN)
        patch.setattr(argon2id, "MEMLIMIT_INTERACTIVE", argon2id.MEMLIMIT_MIN)
        yield patch


@pytest.fixture(scope="module")
def chromium() -> Iterator[Browser]:
    """Debian's Chromium. Its headless shell opens a page in less than half of the time."""
    program = shutil.which("chromium-headless-shell") or shutil.which("chromium")
    if program is None:
        pytest.skip("chromium is not installed; scripts/setup --peers installs it")
    with sync_playwright() as playwright:
        # Chromium's sandbox does not run as root, as in a container.
        browser = playwright.chromium.launch(executable_path=program, chromium_sandbox=False)
        yield browser
        browser.close()
