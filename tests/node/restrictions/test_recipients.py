"""Recipient by decision: who gets a study, at its owner and at a holder."""

from contextlib import suppress

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.common.patient_id import PatientId
from meshpacs.dataset.attributes import STUDY_INSTANCE_UID, Level
from meshpacs.node.outgoing import gate
from meshpacs.query.query import Query
from tests.node.restrictions.test_covered_studies import held, receive
from tests.node.whole_nodes import local_mesh
from tests.waiting import until

AT_THE_OWNER = """
            user deidentified member emergency prefetch copy link collection
consent     yes  yes          yes    yes       yes      yes  yes  yes
nothing     yes  yes          ?      ?         ?        ?    ?    ?
restricted  yes  yes          no     ?         no       no   no   no
withdrawn   yes  yes          no     ?         no       no   no   no
unreleased  yes  yes          no     no        no       no   no   no
opted-out   yes  no           yes    yes       yes      yes  yes  no
"""
"""`?` is yes by default, and no with opt-in. All but `nothing` have first consented."""

RECIPIENTS, *ROWS = (line.split() for line in AT_THE_OWNER.strip().splitlines())
UIDS = {row[0]: f"1.2.{at}" for at, row in enumerate(ROWS)}


async def decide(owner, decision):
    service = owner.service
    match decision:
        case "restricted":
            await service.restrictions.restrict(decision)
        case "withdrawn":
            await service.consents.withdraw(decision)
        case "unreleased":
            service.recipients._unreleased.add(UIDS[decision])
        case "opted-out":
            await service.collections.opt_out(PatientId(decision, ""))


async def gets(node, other, recipient, uid):
    peer = other.context.node
    if recipient == "emergency":
        query = Query(Level.STUDY, ((STUDY_INSTANCE_UID, (uid,)),))
        await other.service.emergencies.declare([query], "unconscious")
    to = {
        "member": gate.OtherMember(peer), "emergency": gate.OtherMember(peer),
        "prefetch": gate.OtherMember(peer, prefetch=True), "copy": gate.CopyHolder(peer),
        "link": gate.LinkVisitor(), "collection": gate.CollectionReader(peer),
    }.get(recipient, gate.LocalUser())  # fmt: skip
    with suppress(gate.Withheld, LocalFault):
        if recipient == "deidentified":
            node.service.recipients.check_deidentified_export([uid])
        if (await node.service.gate.open(to, uid, None)).entries():
            return "yes"
    return "no"


@pytest.mark.journey
@pytest.mark.parametrize(("setting", "default"), [("opt-out", "yes"), ("opt-in", "no")])
async def test_the_owner_gives_each_recipient_what_the_table_says(tmp_path, setting, default):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(readers_consent=setting)
        sued = await mesh.member("Sued", nord)
        for decision, *expected in ROWS:
            await receive(nord, uid := UIDS[decision], decision)
            if decision != "nothing":
                await nord.service.consents.give(decision)
            await decide(nord, decision)
            found = [await gets(nord, sued, each, uid) for each in RECIPIENTS]
            assert found == [each.replace("?", default) for each in expected], decision
            is_copied = found[RECIPIENTS.index("copy")] == "yes"
            assert (uid not in nord.service.recipients.kept_inside()) == is_copied


@pytest.mark.journey
async def test_a_holder_obeys_the_owner_and_needs_no_consent_of_its_own(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord, readers_consent="opt-in")
        for decision, refused in {
            "nothing": [], "opted-out": ["deidentified", "collection"], "withdrawn": RECIPIENTS,
        }.items():  # fmt: skip
            await receive(nord, uid := UIDS[decision], decision)
            await sued.fetch(uid)
            await decide(nord, decision)
            await until(lambda u=uid: held(sued, u) != (u == UIDS["withdrawn"]))
            assert [e for e in RECIPIENTS if await gets(sued, nord, e, uid) == "no"] == refused
        with pytest.raises(LocalFault, match="opted out"):
            await sued.service.exports.review([UIDS["opted-out"]])
        await nord.service.opt_outs.end(PatientId("opted-out", ""))
        await until(lambda: UIDS["opted-out"] not in sued.service.recipients.kept_from_research())
