"""Looks up what the node knows about a message's departments and order numbers.

A message that is not for imaging is only counted, as is the later cancellation of its order. But a
result or document is applied if it names a study or an order of its patient. So is a message about
a stored order or appointment, except for a further service that only shares its number.
"""

from meshpacs.common.structs import replace
from meshpacs.features.practice_software.hl7 import fields
from meshpacs.features.practice_software.hl7.codec import Message
from meshpacs.features.practice_software.hl7.department_store import DepartmentStore
from meshpacs.features.practice_software.hl7.services import Triage, order_numbers_in
from meshpacs.features.practice_software.studies import own_studies_with
from meshpacs.node.service import NodeService
from meshpacs.node.worklist.placed_orders import OrderNumbers
from meshpacs.query.order import ACCESSION


async def triage_for(node: NodeService, message: Message) -> Triage:
    config = node.context.config.config
    sender = fields.source_of(message.first("MSH")).application
    triage = Triage(
        accession_field=config.hl7_accession_field,
        default_modality=config.hl7_modality,
        decided=await DepartmentStore(node.practice_store).decided(sender),
    )
    if not any(map(triage.is_unknown, fields.departments_in(message))):
        return triage
    numbers = order_numbers_in(*message.all("ORC"), *message.all("OBR"))
    return replace(
        triage,
        known_numbers=[number for number in sorted(numbers) if await _is_known(node, number)],
    )


async def _is_known(node: NodeService, number: str) -> bool:
    """Whether an order has this number, or a study has it as its accession number."""
    return bool(
        await node.practice_store.orders.with_numbers(OrderNumbers(placer=number))
        or await node.practice_store.orders.with_numbers(OrderNumbers(filler=number))
        or await own_studies_with(node, ACCESSION, number)
    )
