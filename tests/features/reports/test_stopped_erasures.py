"""A stopped erasure restores which version of an image was active, and what staff had decided."""

import pytest

from tests.features.reports.test_reopenings import image, nord, replace_pixels, sign, state
from tests.node.stored_files import store

__all__ = ["nord"]

pytestmark = pytest.mark.expensive


def versions(node):
    """The active contents, the order of all versions, and what *To do* says about them."""
    archive = node.context.archive
    studies = [(s.undecided, s.kept, s.replaced) for s in archive.versions.studies()]
    pairs = {(p.inactive, p.is_first_active, p.is_undecided) for p in archive.versions.pairs("1.1")}
    return archive.study_entries("1.1"), pairs, studies


@pytest.mark.parametrize("part", [{}, {"series": ["1.1.1"]}, {"instances": ["1.1.1.1"]}], ids=str)
@pytest.mark.parametrize("choice", ["replaced", "newer", "first", "undecided"])
async def test_a_stopped_erasure_restores_the_active_version(nord, part, choice):
    sued, archive = await nord.hl7.mesh.member("Sued", nord), nord.context.archive
    await sign(nord)
    await sued.fetch("1.1")
    if choice == "undecided":
        await store(nord, "OTHER", image(pixels=b"\1\1"))
    else:
        for pixels in (b"\1\1", b"\2\2", b"\3\3"):
            await replace_pixels(nord, pixels)
    if choice in ("newer", "first"):
        archive.versions.use("1.1", newer=choice == "newer")
    # A version of the erasure's own second would count as sent after it.
    archive.manifests._index.execute("UPDATE conflicts SET arrived_us = arrived_us - 2000000")
    await sued.fetch("1.1")
    before = versions(nord), await state(nord)
    await nord.service.erasures.erase("1.1", "faulty", confirmed=True, **part)
    assert archive.instance("1.1.1.1").entry is None
    await nord.service.erasures.stop("1.1")
    assert (versions(nord), await state(nord)) == before
    assert not archive.hidden.names()
    await sued.fetch("1.1")
    assert sued.context.archive.study_entries("1.1") == archive.study_entries("1.1")


async def test_a_replaced_version_that_is_sent_during_the_erasure_becomes_inactive_again(nord):
    archive = nord.context.archive
    await replace_pixels(nord)
    archive.manifests._index.execute("UPDATE conflicts SET arrived_us = arrived_us - 2000000")
    before = archive.study_entries("1.1")
    await nord.service.erasures.erase("1.1", "faulty", confirmed=True)
    await store(nord, "CT1", image())
    await nord.service.erasures.stop("1.1")
    assert archive.study_entries("1.1") == before
