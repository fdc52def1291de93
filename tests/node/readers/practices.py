"""Three practices: West owns the studies, Nord keeps their copies, and Sued has no space."""

import io
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import mkdtemp

import pydicom

from meshpacs.common.acting_user import ActingUser, act_for
from meshpacs.dataset.attributes import Level
from meshpacs.node.hiding.introductions import FRESH_S
from meshpacs.query.parser import parse_query
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.replication.copy_counts import COPYING
from tests.node.whole_nodes import LocalNode, local_mesh, uids
from tests.waiting import until

OTHER = "1.2.826.0.1.77"
ANNA = "PatientName=Muster^Anna", "PatientBirthDate=19700214"
OTTO = "PatientName=Quirling^Otto", "PatientBirthDate=19551103"


def image(study=STUDY, patient=ANNA, patient_id="Muster-7", number=1):
    data, file = pydicom.dcmread(io.BytesIO(instance(number, study=study))), io.BytesIO()
    data.update(dict(key.split("=") for key in patient))
    data.PatientID, data.StudyDescription, data.StudyDate = patient_id, "knee", "20240115"
    data.save_as(file)
    return file.getvalue()


async def receive(node, *images):
    folder = Path(mkdtemp(dir=node.home.folder.parent))
    await node.take_in(folder / "in", {str(at): each for at, each in enumerate(images)})


async def search(node, *keys, level=Level.STUDY):
    return await node.service.finder.find_quickly(parse_query(keys, level), names_patient=True)


async def listed(node, *keys):
    return {*uids(await search(node, *keys))}


@dataclass
class Practices:
    west: LocalNode
    nord: LocalNode
    sued: LocalNode

    @property
    def running(self):
        return [each for each in (self.west, self.nord, self.sued) if each.running]

    async def change(self, node, **settings):
        """Change settings of `[readers]`, and wait until all know the node's record."""
        await node.service.change_settings({f"readers.{k}": v for k, v in settings.items()})
        owner = node.context.node
        await until(lambda: len({each.context.roster.record(owner) for each in self.running}) == 1)

    async def hide_patients(self):
        """All are non-partners to each other, except that West has chosen Nord as its holder."""
        for node in (self.nord, self.sued):
            await self.block_nobody(node)

    async def block_nobody(self, node):
        """Block a non-member, because a real clinic with non-partners always limits its readers."""
        await self.change(node, blocked=("0" * 64,))

    def let_exchanges_age(self):
        """Let the minute pass in which a clinic asks no non-partner about a patient again."""
        for node in self.running:
            ended_s = node.service.hiding.introductions._ended_s
            for key, cached in list(ended_s._values.items()):
                ended_s.add(key, cached.value - FRESH_S - 1, 1)

    def let_pass(self, days):
        """Move the time of grants, and not that of leases and queries."""
        for node in self.running:
            grants = node.service.access.grants
            grants._now_s = lambda before=grants._now_s: before() + days * 86400


def non_partners_in_spite_of_open_lists(context):
    """`NodeContext.non_partners`, except that `"*"` makes nobody a partner.

    Most tests let all browse at Nord and Sued, which then hide nothing. Closing these lists would
    change who may read what, so that the results with and without hiding could not be compared.
    """
    config = context.config.config
    partners = context.listed("copies.members") | context.listed("readers.browse")
    others = context.other_archives() if config.limits_readers else ()
    return frozenset(
        node for node in others if node not in partners or node in context.listed("readers.blocked")
    )


def always_hidden_too(test):
    """Make a test's run with hidden patients part of each check; see conftest.py."""
    test.is_always_hidden_too = True
    return test


@asynccontextmanager
async def practices(folder, *, hides=False):
    async with local_mesh(folder) as mesh:
        nord = await mesh.founder("Nord", **COPYING, issuer="NORD")
        west = await mesh.member("West", nord, **COPYING, issuer="WEST")
        sued = await mesh.member("Sued", nord, **COPYING | {"copies_space_gib": 0}, issuer="SUED")
        three = Practices(west, nord, sued)
        await west.service.change_settings({"copies.members": ("Nord",)})
        if hides:
            await three.hide_patients()
        await three.change(west, browse=())
        await receive(west, image(), image(OTHER, OTTO, "Quirling-8"))
        await until(lambda: not nord.context.archive.absent_studies([STUDY, OTHER]))
        act_for(ActingUser("dora"))
        yield three
