"""The rules about additions, beside those about all images."""

from tests.campaigns.lifecycle.results import send_results
from tests.campaigns.lifecycle.rules import check_rules
from tests.campaigns.lifecycle.world import Rule


async def check_additions(world):
    await check_rules(world)
    await send_results(world)
    for clinic in world.running:
        for image, row in await clinic.find("local", "IssuerOfPatientID"):
            issuer = row["attributes"].get("IssuerOfPatientID")
            non_owners = set(world.members.values()) - world.model.owners(image.study)
            is_right = all(issuer != each.config.issuer for each in non_owners)
            world.require(Rule.ADDITIONS, is_right, f"{clinic} shows {image} with {issuer}")
