"""Which values `archive.s3` may have."""

import pytest

from meshpacs.archive.s3.location import Location
from meshpacs.common.errors import LocalFault


@pytest.mark.parametrize(
    ("url", "parts"),
    [
        ("s3://north", ("", "north", "")),
        ("s3://north/pacs/2026/", ("", "north", "pacs/2026/")),
        ("https://s3.example.org/north/", ("https://s3.example.org", "north", "")),
        ("http://[::1]:8333/north/a", ("http://[::1]:8333", "north", "a/")),
    ],
)
def test_an_address_names_store_bucket_and_folder(url, parts):
    assert Location.parse(url) == Location(*parts)


@pytest.mark.parametrize(
    "url",
    [
        "north", "https://s3.example.org", "https://id:secret@s3.example.org/north", "s3://a/../b",
        "ftp://host/north", "https://host:99999/north", "s3://north?secret", "s3://north\n",
    ],
)  # fmt: skip
def test_another_address_is_refused_without_repeating_it(url):
    with pytest.raises(LocalFault, match="not the address of a bucket") as caught:
        Location.parse(url)
    assert "secret" not in str(caught.value)
