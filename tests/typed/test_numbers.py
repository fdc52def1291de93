"""Settings and options read an amount alike, or refuse it."""

from functools import partial

import click
import pytest

from meshpacs.cli.typed_options import amount
from meshpacs.common.errors import LocalFault
from meshpacs.node.core.config_change import typed_value
from meshpacs.typed.numbers import read_gigabytes


@pytest.mark.parametrize(
    "read", [partial(typed_value, "copies.cache_gib"), partial(amount, None, None)]
)
def test_a_separator_of_thousands_is_no_decimal_point(read):
    assert [*map(read, ("50", "0.125", "2,5", "1,000"))] == [50, 0.125, 2.5, 1000]
    for text, cause in (("1.000", "1000 or 1"), ("1,500", "1500 or 1.5"), ("much", "much")):
        with pytest.raises((LocalFault, click.BadParameter), match=cause):
            read(text)


@pytest.mark.parametrize(
    "read", [read_gigabytes, partial(typed_value, "archive.delete_until_free_gb")]
)
def test_a_size_is_gigabytes_unless_it_names_its_unit(read):
    texts = "200", "200 GB", "200g", "1,5 TB", "350MB", "1 GiB", "0"
    assert [*map(read, texts)] == [200, 200, 200, 1500, 0.35, 1.073741824, 0]
    for text in ("", "GB", "-1", "inf", "nan", "20 %", "200 Gbit", "1,500 GB"):
        with pytest.raises(LocalFault, match=r"not a size|can mean"):
            read(text)
