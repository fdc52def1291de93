"""`--save` and `--load` of a node's review never drop a decision."""

import pytest

from tests.cli.commands.test_deidentify import edit
from tests.features.research.collections.lab import research
from tests.features.research.datasets.laboratory import commands


@pytest.mark.expensive
async def test_save_replaces_no_decision_that_is_not_applied(tmp_path):
    folder = tmp_path / "review"
    series = folder / "series.csv"
    async with research(tmp_path) as found, commands(found.north) as run:
        await found.ask()

        async def review(*options):
            return await run("collection", "review", "lungs", *options)

        assert "has no words.csv" in (await review("--load", folder)).err
        assert "release" not in (await review("--save", folder)).out
        assert "ID77A" in (folder / "pseudonyms.csv").read_text("utf-8")
        among = await run("export", tmp_path, "1.2.826.0.1.1", "--deidentify", "--load", folder)
        assert "must not be in" in among.err
        await review("--tick", "chest")
        assert (await review("--save", folder)).code == 0
        assert "--load</b> instead" in (folder / "index.html").read_text("utf-8")
        edit(series, lambda row: {"leave_out": "x"} if row["instances"] == "2" else {})
        edited, refused = series.read_bytes(), await review("--save", folder)
        assert (refused.code, "not applied, in series.csv" in refused.err) == (2, True)
        assert series.read_bytes() == edited
        assert (await review("--load", folder, "--json")).json["instances"] == 1
        assert "kept as series-edited-1.csv" in (await review("--save", folder)).out
        assert (folder / "series-edited-1.csv").read_bytes() == edited
        series.unlink()
        assert "series.csv is missing" in (await review("--save", folder)).err
