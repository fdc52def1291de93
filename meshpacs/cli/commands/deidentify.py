"""`meshpacs deidentify`: writes de-identified copies of files. It needs no node."""

import sys
from collections.abc import Callable
from pathlib import Path

import click

from meshpacs.admin_client.wording import labels, plural
from meshpacs.cli.node_command import Answer, Output, json_command
from meshpacs.cli.options import FOLDER
from meshpacs.cli.output import Json, Lines, ask, listed, print_lines, progress_text, warning
from meshpacs.cli.review import POLL_S, aside_lines, decision_options, remark_lines, review_lines
from meshpacs.common.errors import LocalFault, ungrouped

COMMANDS = {"Research and teaching": {"deidentify": "Write de-identified copies of DICOM files."}}


@json_command()
@click.argument("source", metavar="IN", type=click.Path(exists=True, path_type=Path))
@click.argument("target", metavar="OUT", type=FOLDER)
@click.option(
    "--review",
    type=FOLDER,
    metavar="FOLDER",
    help="The folder of the review.  [default: OUT.review]",
)
@click.option(
    "--key",
    type=click.Path(dir_okay=False, path_type=Path),
    help="A file with the key, which gives the same pseudonyms again. It is created if it does "
    "not exist.",
)
@decision_options
def deidentify(
    source: Path,
    target: Path,
    *,
    review: Path | None,
    key: Path | None,
    tick: tuple[str, ...],
    untick: tuple[str, ...],
    allow_faces: tuple[str, ...],
) -> Output:
    """Write de-identified copies of the DICOM files in IN to the folder OUT.

    \b
        meshpacs deidentify scans copies
        meshpacs deidentify scans copies --tick 'thorax siemens' --key study.key

    Words in texts become X, and images that may show text or a face are left out, until you
    have reviewed them: open index.html in the folder of the review, and then repeat the command.
    That also continues after an interruption. The copies are pseudonymised, not anonymous. Exits
    with 1 if an instance is left out.
    """  # noqa: D301 - click's sign for lines that it must not wrap
    import trio

    if key and not key.exists():
        _announce_new_file(key)
    folder = review or Path(f"{target.resolve()}.review")
    typed = {"tick": tick, "untick": untick, "allow_faces": allow_faces}
    with progress_text("inspecting") as show_progress, ungrouped():
        done = trio.run(_run, source, target, folder, key, typed, show_progress)
    yield Answer(done, incomplete=any(file["why"] != "not_dicom" for file in done["left_out"]))
    yield from _lines(done)
    if key and done["is_new_key"]:
        yield warning(
            f"{key} has a new key: these pseudonyms do not match earlier ones. If you meant "
            f"another file, delete {key} and {target}, and repeat the command with the right name."
        )


def _announce_new_file(key: Path) -> None:
    """Warn that a key file does not exist, as its name may be mistyped.

    On a terminal, ask whether to create it.
    """
    from meshpacs.deidentification.key_file import parse_key

    if parse_key(str(key)):
        raise LocalFault(
            "--key takes the name of a file.", "Save the key in a file, and name that."
        )
    notice = warning(f"{key.absolute()} does not exist, so no key is read from it.")
    if sys.stdin.isatty():
        ask("Create it?", notice)
    else:
        print_lines(notice)


async def _run(
    source: Path,
    target: Path,
    folder: Path,
    key: Path | None,
    typed: Json,
    show_progress: Callable[[str], None],
) -> Json:
    import msgspec
    import trio

    from meshpacs.cli.review_tables import edited_tables, has_tables, read_tables, write_tables
    from meshpacs.deidentification import store
    from meshpacs.deidentification.folders import Folders
    from meshpacs.deidentification.review import Workers
    from meshpacs.deidentification.views import Decisions
    from meshpacs.node.core.view_json import to_json

    workers = Workers()
    step = "inspecting"
    folders = Folders(source, target, folder, workers)
    review = folders.review

    async def report() -> None:
        while True:
            show_progress(f"{step}: {review.done} of {review.total}")
            await trio.sleep(POLL_S)

    async def decide(decisions: Json) -> None:
        await review.do(lambda con: store.decide(con, msgspec.convert(decisions, Decisions)))

    def check_unchanged(edited: dict[str, bytes]) -> None:
        if edited_tables(folder) != edited:
            raise LocalFault(
                f"A table in {folder} was saved during this run, so no copy is written.",
                "Repeat the command.",
            )

    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(report)
            is_new_key = await folders.open(key)
            edited = edited_tables(folder)
            if has_tables(folder):
                await decide(read_tables(folder, to_json(await review.view())))
            await decide(typed)
            await folders.inspect()
            view = to_json(await review.view())
            rows = await folders.pseudonyms()
            check_unchanged(edited)
            aside = await review.do(
                lambda con: write_tables(
                    folder, view, rows, lambda *at: store.picture(con, *at) or b""
                )
            )
            step = "writing"
            result = await folders.write()
            nursery.cancel_scope.cancel()
    finally:
        with trio.CancelScope(shield=True):
            await workers.close()
    return {
        "written_to": str(target.absolute()),
        "written": result.written,
        "unchanged": result.unchanged,
        "left_out": [{"path": path, "why": why.value} for path, why in result.left_out],
        "review_in": str(folder.absolute()),
        "review": view,
        "remarks": [
            {"pseudonym": row.pseudonym, "remarks": row.remarks} for row in rows if row.remarks
        ],
        "set_aside": aside,
        "is_new_key": is_new_key,
    }


def _lines(done: Json) -> Lines:
    files = plural(done["written"] + done["unchanged"], "pseudonymised file")
    earlier = f", {done['unchanged']} of them from an earlier run" if done["unchanged"] else ""
    yield f"{files} in {done['written_to']}{earlier}."
    yield from review_lines(done["review"])
    if done["left_out"]:
        yield f"Left out: {plural(len(done['left_out']), 'file')}."
        texts = labels("review")
        yield from listed(
            [f"{file['path']}: {texts['why_' + file['why']]}" for file in done["left_out"]]
        )
    yield from aside_lines(done["set_aside"])
    yield from remark_lines(done["remarks"])
    yield f"The pseudonym of each Patient ID is in {Path(done['review_in'], 'pseudonyms.csv')}."
    index = Path(done["review_in"], "index.html")
    yield f"To review words and pictures, open {index}. That folder identifies patients."
