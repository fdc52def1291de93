"""`meshpacs dicom send` says how many images an AE has got."""

import json

from meshpacs.common.errors import LocalFault
from meshpacs.query.delivery import SubOperationCounts
from tests.cli.served_node import served
from tests.node.fake_node_service import FakeNodeService
from tests.node.sample_views import STUDY


def test_images_that_could_not_be_sent_are_counted_with_the_reason(tmp_path, monkeypatch):
    async def send(node, title, studies, report):
        if title != "VIEWER":
            raise LocalFault(f"0 AEs have the title {title!r}.", "List them.")
        assert studies == (STUDY,)
        tally = SubOperationCounts(3, completed=2)
        await report(tally)
        tally.fail("1.2.3", "The receiver answered A700.")
        return tally

    monkeypatch.setattr("meshpacs.web.admin_node_routes.send_studies", send)
    with served(tmp_path / "home", FakeNodeService()) as node:
        done = node.run("dicom", "send", "VIEWER", STUDY)
        assert "VIEWER has received 2 instances." in done.stdout
        assert "1: The receiver answered A700." in done.stdout
        assert done.return_value == 1
        document = json.loads(node.run("dicom", "send", "VIEWER", STUDY, "--json").stdout)
        assert document == {
            "title": "VIEWER",
            "sent": 2,
            "failed": 1,
            "reasons": {"The receiver answered A700.": 1},
        }
        unknown = node.run("dicom", "send", "NOBODY", STUDY)
        assert "0 AEs" in str(unknown.exception)
