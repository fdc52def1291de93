"""`meshpacs report`, at two nodes that are killed."""

import pytest

from meshpacs.node.core.home import Home
from meshpacs.web.users import UserRole, add_user
from testbed.nodes import mesh
from tests.features.reports.test_reports import SIGNER, TEXT
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.web.page.browser import PASSWORD

pytestmark = [pytest.mark.expensive, pytest.mark.live, pytest.mark.timeout(180)]


def test_a_signed_report_survives_kills_and_is_signed_once(tmp_path):
    (tmp_path / "image").write_bytes(instance(1))
    (tmp_path / "text").write_text(TEXT, "utf-16", newline="\r\n")
    sign = "report", "sign", STUDY, str(tmp_path / "text"), "--user", "eva"
    with mesh(tmp_path, 2) as (owner, reader):
        owner.import_files(tmp_path / "image")
        reader.run("fetch", STUDY)
        add_user(Home(reader.home).users_file, "eva", UserRole.STAFF, PASSWORD)
        assert "no right to report" in str(reader.run(*sign, codes=(2,)))
        reader.run("user", "change", "eva", "--signs-as", SIGNER)
        owner.kill()
        signed = reader.run(*sign)
        reader.kill()
        reader.up()
        assert reader.run("report", "list") == {"drafts": [], "undelivered": [signed]}
        reader.run("report", "discard", STUDY, signed["uid"], codes=(2,))
        assert reader.run(*sign) == signed
        found = reader.run("report", "show", STUDY)
        assert len(found["unheard"]) == 1
        (shown,) = found["reports"]
        assert "addendum may exist there" in found["warnings"][shown["uid"]][0]
        assert (shown["text"], shown["signer"]) == (TEXT, SIGNER)
