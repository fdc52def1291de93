"""Names studies in views that know only their UIDs."""

from collections.abc import Collection

from meshpacs.dataset.attributes import Record, stripped_text, tag_of
from meshpacs.features.whole_node import WholeNode
from meshpacs.query.mixed_studies import patient_of
from meshpacs.web.page.texts import Texts


async def own_study_titles(node: WholeNode, texts: Texts, uids: Collection[str]) -> dict[str, str]:
    """The date and description of each of these studies that was received here, by its UID.

    Copies are left out, because a separate practice may not read them. So are studies with images
    of two people, or with a part that another owner withholds.
    """

    def title(record: Record) -> str:
        day = texts.day(stripped_text(record, tag_of("StudyDate")))
        return f"{day} {stripped_text(record, tag_of('StudyDescription'))}".strip()

    found = await node.context.executor.read(node.context.archive.study_patients, uids)
    unreadable = await node.access.unreadable(node.context.node, found)
    return {
        uid: title(study.records[0])
        for uid, study in found.items()
        if study.received
        and uid not in unreadable
        and not node.patients.is_mixed({patient_of(record) for record in study.records})
    }
