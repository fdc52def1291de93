"""Fixtures for the tests of compression."""

from collections import Counter
from typing import Any

import pytest

from meshpacs.compression.codecs import Codec
from meshpacs.compression.speed import Speed
from meshpacs.mesh.protocol.messages import Chunk, CompressedChunk
from meshpacs.mesh.transport.link import Link


@pytest.fixture
def sent(monkeypatch: pytest.MonkeyPatch) -> Counter[int]:
    """Counts the chunks of all links by codec. Every line is slow."""
    counts: Counter[int] = Counter()
    send = Link.send

    async def counting(link: Link, *messages: Any) -> None:
        link.measure(Speed(250_000))
        chunks = [each for each in messages if isinstance(each, Chunk | CompressedChunk)]
        counts.update(getattr(each, "codec", Codec.NONE) for each in chunks)
        await send(link, *messages)

    monkeypatch.setattr(Link, "send", counting)
    return counts
