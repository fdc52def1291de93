"""The commands `plot` and `report`."""

from pathlib import Path

import pytest

from meshpacs_sim.cli import main
from meshpacs_sim.lab import sweep
from meshpacs_sim.lab.run_folders import write_files
from meshpacs_sim.reports.result_groups import ResultFolder
from meshpacs_sim.reports.result_plots import plots_of
from meshpacs_sim.reports.summaries import summary_of
from tests.sim.reports.sample_results import folder, queries, run, tables

pytestmark = pytest.mark.expensive


@pytest.fixture
def results(tmp_path: Path) -> Path:
    found = queries(8, latency_us=[-1] * 8, hops=[-1] * 8, copies=[1] * 8)
    write_files(run(tables(found)).files(), tmp_path / "mine")
    return tmp_path / "mine"


def test_each_plot_is_a_file_with_reproducible_bytes(
    results: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main.run(["plot", str(results)]) == 0
    files = [Path(line) for line in capsys.readouterr().out.splitlines()]
    assert [file.name for file in files] == ["tradeoff.svg", "load.svg"]
    whole = folder(tables(queries(8, latency_us=[-1] * 8, hops=[-1] * 8, copies=[1] * 8)))
    first = next(plots_of(whole, [summary_of(group) for group in whole.groups]))
    assert files[0].read_bytes() == first.svg()


def test_one_plot_can_be_drawn_as_png_into_another_folder(
    results: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    words = ["--only", "load", "--format", "png", "--out", str(tmp_path / "deep" / "er")]
    assert main.run(["plot", str(results), *words]) == 0
    (file,) = capsys.readouterr().out.split()
    assert Path(file) == tmp_path / "deep" / "er" / "load.png"
    assert Path(file).read_bytes().startswith(b"\x89PNG")


def test_a_pdf_has_truetype_fonts_and_no_date(results: Path) -> None:
    assert main.run(["plot", str(results), "--only", "load", "--format", "pdf"]) == 0
    pdf = (results / "pictures" / "load.pdf").read_bytes()
    assert b"/FontFile2" in pdf
    assert b"/CreationDate" not in pdf


def test_an_unknown_plot_is_refused_with_the_available_ones(
    results: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main.run(["plot", str(results), "--only", "lode"]) == main.BROKEN
    result = capsys.readouterr().err
    assert "has no plot 'lode'" in result
    assert "tradeoff, load" in result


def test_empty_results_have_no_plots(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    write_files(run(tables(queries(0), sample_times=(), kinds=())).files(), tmp_path / "none")
    assert main.run(["plot", str(tmp_path / "none")]) == 0
    assert "nothing that could be drawn" in capsys.readouterr().err


def test_the_page_is_written_beside_the_results_or_to_out(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    write_files(run(tables(queries(0), sample_times=(), kinds=())).files("csv"), tmp_path / "none")
    assert main.run(["report", str(tmp_path / "none")]) == 0
    page = tmp_path / "none" / "report.html"
    assert capsys.readouterr().out.strip() == str(page)
    assert main.run(["report", str(tmp_path / "none"), "--out", str(tmp_path / "p.html")]) == 0
    assert page.read_bytes() == (tmp_path / "p.html").read_bytes()


@pytest.mark.parametrize("command", ["plot", "report"])
def test_folders_without_results_and_unwritable_files_are_reported(
    command: str, results: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main.run([command, str(tmp_path)]) == main.BROKEN
    assert f"{tmp_path} holds no results" in capsys.readouterr().err
    (tmp_path / "file").write_text("")
    write_files(run(tables(queries(0), sample_times=(), kinds=())).files(), tmp_path / "none")
    where = {"plot": "file/in", "report": "file/page.html"}[command]
    source = {"plot": results, "report": tmp_path / "none"}[command]
    assert main.run([command, str(source), "--out", str(tmp_path / where)]) == main.BROKEN
    assert "cannot be written" in capsys.readouterr().err


def test_a_sweep_over_the_ttl_with_copies_draws_the_hit_rates_of_rare_studies(tmp_path, capsys):
    (tmp_path / "s.toml").write_text(
        'fidelity = "kernel"\nmesh.size = 12\nsearch.strategy = "ball"\nmeasure.queries = 20\n'
        "copies = { days = 2, studies_a_day = 2, requests_a_day = 2 }\n"
        '[sweep.grid]\nsearch.ttl = [1, 2]\ncopies.strategy = ["none", "meshpacs"]\n'
        '[[sweep.once]]\nfidelity = "engine"\nsearch = { strategy = "everyone" }\n'
    )
    out = tmp_path / "out"
    assert main.run(["sweep", str(tmp_path / "s.toml"), "--out", str(out), "--jobs", "1"]) == 0
    assert "by-ttl-hit-rates.svg" in capsys.readouterr().out
    assert (out / "pictures" / "by-ttl-hit-rates.svg").stat().st_size
    folder = ResultFolder.load(out)
    plots = plots_of(folder, [summary_of(group) for group in folder.groups])
    by_messages, drawn = next(plots), next(plots)
    assert "holders), default search: " in by_messages.description
    assert "no replication, TTL 1: " in by_messages.description
    assert "no replication, hit rate of rare studies by TTL (hops)" in drawn.description
    for axes in by_messages.figure.axes:
        assert axes.get_xscale() == "log"
        ticks = [tick.get_text().splitlines()[0] for tick in axes.get_xticklabels()]
        assert ticks == ["TTL 1", "TTL 2"]
        assert sum(text.get_text().startswith("default search") for text in axes.texts) == 1
        none, real = axes.get_legend_handles_labels()[0]
        assert real.get_label().startswith("as real nodes")
        assert real.get_linewidth() > none.get_linewidth()
    for axes in drawn.figure.axes:
        assert len(axes.get_legend_handles_labels()[1]) == 2
        assert all(tick == round(tick) for tick in axes.get_xticks())


@pytest.mark.parametrize(
    ("grid", "words"),
    [
        ({"mesh.topology.neighbours": [3, 6]}, ["neighbours 3", "neighbours 6"]),
        (
            {"search.strategy": ["digests"], "search.radius": [1, 2]},
            ["radius 1", "radius 2"],
        ),
    ],
)
def test_each_value_of_a_second_swept_key_has_its_curve_over_the_ttl(tmp_path, grid, words):
    small = {"mesh.size": [24], "measure.queries": [20], "copies.strategy": ["none"]}
    sweep("rare-studies", {"search.ttl": [1, 2]} | small | grid, out=tmp_path, seeds=1, jobs=1)
    folder = ResultFolder.load(tmp_path)
    by_messages = next(plots_of(folder, [summary_of(group) for group in folder.groups]))
    for axes in by_messages.figure.axes:
        assert axes.get_xscale() == "log"
        lines, _ = axes.get_legend_handles_labels()
        curves = {line.get_label(): len(line.get_xdata()) for line in lines}
        assert curves == dict.fromkeys(words, 2)
