"""Settings and options read an amount alike, or refuse it."""

from functools import partial

import click
import pytest

from meshpacs.cli.typed_options import amount
from meshpacs.common.errors import LocalFault
from meshpacs.node.core.config_change import typed_value


@pytest.mark.parametrize(
    "read", [partial(typed_value, "copies.cache_gib"), partial(amount, None, None)]
)
def test_a_separator_of_thousands_is_no_decimal_point(read):
    assert [*map(read, ("50", "0.125", "2,5", "1,000"))] == [50, 0.125, 2.5, 1000]
    for text, cause in (("1.000", "1000 or 1"), ("1,500", "1500 or 1.5"), ("much", "much")):
        with pytest.raises((LocalFault, click.BadParameter), match=cause):
            read(text)
