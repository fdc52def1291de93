"""Images are compressed against an earlier one of their series, and never depend on that."""

import random
from collections import Counter
from pathlib import Path
from typing import Any

import pytest
import trio

from meshpacs.common.limits import LEAF_BYTES, MAX_DICTIONARIES_BYTES
from meshpacs.compression import dictionaries
from meshpacs.compression.codecs import Codec, Undecodable, compress_against, decompress
from meshpacs.compression.compressor import ZSTD_CODECS
from meshpacs.compression.dictionaries import TRIAL_EVERY, DictionaryTable, SentDictionary
from meshpacs.mesh.fetching.bulk_client import BulkClient
from meshpacs.mesh.fetching.bulk_server import answer_requests
from tests.mesh.fetching.fetch_nodes import fetch_nodes, instance
from tests.mesh.fetching.memory_link import SampleSource, pipe

HEADER = random.Random(1).randbytes(4000).hex().encode()


def mr(number: int, series: str = "1") -> bytes:
    return instance(number, size=len(HEADER) + 500, series=series)[: -len(HEADER)] + HEADER


async def test_all_but_the_first_image_of_each_series_come_with_a_dictionary(
    tmp_path: Path, sent: Counter[int]
) -> None:
    async with fetch_nodes(tmp_path, "anna", "bert") as (anna, bert):
        anna.take(*(mr(number, series) for series in "12" for number in range(4)))
        await bert.fetch()
        assert (sent[Codec.DICTIONARY], sent.total()) == (6, 8)
        assert (bert.entries(), bert.blamed) == (anna.entries(), [])


@pytest.mark.parametrize("other", [HEADER, HEADER + bytes(90_000)], ids=["shifted", "too long"])
async def test_another_dictionary_at_the_holder_costs_one_repetition_without_it(
    tmp_path: Path, sent: Counter[int], other: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dictionaries, "compress_against", lambda _, c: compress_against(other, c))
    async with fetch_nodes(tmp_path, "anna", "bert") as (anna, bert):
        anna.take(*map(mr, range(6)))
        await bert.fetch()
        assert (sent[Codec.DICTIONARY], sent.total()) == (5, 11)
        assert (bert.entries(), bert.blamed) == (anna.entries(), [])


async def test_a_wrong_chunk_is_no_dictionary_and_only_its_own_image_is_missing(
    tmp_path: Path, sent: Counter[int]
) -> None:
    async with fetch_nodes(tmp_path, "anna", "bert") as (anna, bert):
        anna.take(*map(mr, range(6)))
        anna.change = lambda _root, _index, data: data if anna.served else b"?" + data[1:]
        done = await bert.fetch()
        assert (done.instances, done.missing_total, len(bert.blamed)) == (5, 1, 1)
        assert sent.total() == 11


async def test_a_dictionary_is_a_chunk_that_this_link_has_carried_for_this_study() -> None:
    source, (mine, theirs) = SampleSource(HEADER), pipe()
    client, (root,) = BulkClient(mine), source.data

    async def has_dictionary(root: Any, codecs: Any = (*ZSTD_CODECS, Codec.DICTIONARY)) -> bool:
        await client.want_chunks([(root, 0, 1)], codecs, (1,))
        return getattr(await client.next(), "codec", None) == Codec.DICTIONARY

    async with trio.open_nursery() as nursery:
        nursery.start_soon(answer_requests, theirs, source)
        withheld = bytes(32)
        assert [await has_dictionary(r) for r in (withheld, root, root)] == [False, False, True]
        assert not await has_dictionary(root, ZSTD_CODECS)
        await client.manifests(["1.2"])
        assert [await has_dictionary(root) for _ in range(2)] == [False, True]
        nursery.cancel_scope.cancel()


def test_a_useless_dictionary_is_left_out_until_the_next_trial() -> None:
    dictionary, noise = SentDictionary(HEADER), random.Random(2).randbytes(8000)
    codecs = [dictionary.compress(chunk)[0] for chunk in (noise, *[HEADER] * TRIAL_EVERY, noise)]
    assert codecs.index(Codec.DICTIONARY) == TRIAL_EVERY
    assert codecs[0] is codecs[-1] is Codec.NONE


def test_the_oldest_dictionary_is_forgotten_beyond_the_limit() -> None:
    table = DictionaryTable[int]()
    for series in range(1, MAX_DICTIONARIES_BYTES // LEAF_BYTES + 2):
        table.add(series, LEAF_BYTES, series)
    assert (table.get(1), table.get(2)) == (None, 2)
    assert [table.takes(series, LEAF_BYTES) for series in range(3)] == [False, True, False]
    assert not table.takes(1, 7)


@pytest.mark.parametrize("size", [1025, LEAF_BYTES])
def test_any_bytes_can_be_a_dictionary_even_with_the_magic_number_of_trained_ones(
    size: int,
) -> None:
    chunk = b"\x37.\xa4.\x30.\xec." + random.Random(3).randbytes(size - 8)
    data = compress_against(chunk, chunk)
    assert decompress(Codec.DICTIONARY, data, size, chunk) == chunk
    with pytest.raises(Undecodable):
        decompress(Codec.DICTIONARY, data, size)
