"""Says who may correct a study's patient, and updates the items that have waited for that."""

from contextlib import suppress

from meshpacs.common.errors import LocalFault
from meshpacs.features.practice_software import waiting
from meshpacs.features.whole_node import WholeNode
from meshpacs.node.patients.person import study_uid_of
from meshpacs.web.page.todo.items import items_for
from meshpacs.web.users import UserRole


async def may_correct(node: WholeNode, role: UserRole, study_uid: str) -> bool:
    """Administrators may correct any study, and staff those whose patient "To do" questions."""
    if role.includes(UserRole.ADMINISTRATOR):
        return True
    if not role.includes(UserRole.STAFF):
        return False
    items = await items_for(node, role)
    uids = {result.study_uid for result in items.results}
    uids.update(dispute.study_uid for dispute in items.disputes)
    uids.update(*(doubt.study_uids for doubt in items.doubts.all))
    return study_uid in uids or bool(await _reports_for(node, study_uid))


async def follow_correction(node: WholeNode, study_uid: str) -> None:
    """Do now what the workers would do a moment later, so that the list shows the result."""
    with suppress(LocalFault):  # a worker was faster
        await waiting.retry(node, await _reports_for(node, study_uid))
    await node.results.review_held()


async def _reports_for(node: WholeNode, study_uid: str) -> list[str]:
    """The names of the refused reports for which a study is offered."""
    names = []
    for message in await node.practice_store.refused.waiting():
        offered = await waiting.studies_named(node, message) + await waiting.studies_to_choose(
            node, message
        )
        if study_uid in map(study_uid_of, offered):
            names.append(message.name)
    return names
