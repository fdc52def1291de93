"""`meshpacs label`: sets, removes and lists the labels of a collection's series."""

from collections.abc import Iterable
from pathlib import Path

import click

from meshpacs.admin_client.transport import Client
from meshpacs.admin_client.wording import plural
from meshpacs.cli.node_command import Answer, Output, caller_command
from meshpacs.cli.output import print_lines, warning
from meshpacs.cli.typed_options import LIST
from meshpacs.node.core.home import Home

COMMANDS = {"Research and teaching": {"label": "Label the series of a collection."}}


@caller_command()
@click.argument("name")
@click.argument("series_uid", required=False, default="")
@click.argument("labels", nargs=-1, metavar="[KEY=VALUE]...")
@click.option(
    "--remove", multiple=True, callback=LIST, metavar="KEY", help="Remove this label of the series."
)
@click.option(
    "--from",
    "table",
    type=click.Path(path_type=Path),
    metavar="TABLE",
    help="Read a CSV file with the column series_uid, and one for each key.",
)
@click.option(
    "--encoding", default="", help="The table's encoding, if it is not Unicode or Windows-1252."
)
def label(
    name: str,
    series_uid: str,
    labels: tuple[str, ...],
    *,
    remove: tuple[str, ...],
    table: Path | None,
    encoding: str,
    home: Home,
) -> Output:
    """Set labels of series in the collection NAME, or list them.

    \b
        meshpacs label lungs 2.25.1234 side=left size=large
        meshpacs label lungs --from labels.csv
        meshpacs label lungs

    A table is applied completely or not at all. Its empty cells change nothing.
    """  # noqa: D301
    from meshpacs.features.research.datasets.labels import checked_key, parse_label

    if (table and series_uid) or (remove and not series_uid) or "=" in series_uid:
        raise click.UsageError("Give a SERIES_UID before the labels, or else --from.")
    given = dict(map(parse_label, labels))
    if len(given) < len(labels):
        raise click.UsageError("Two labels have the same key: case and punctuation are ignored.")
    _tell_rewritten((*remove, *(text.partition("=")[0] for text in labels)))
    typed = dict.fromkeys(map(checked_key, remove), "") | given
    wanted = _read(table, encoding) if table else {series_uid: typed} if series_uid else {}
    body = {"name": name, "labels": wanted}
    done = Client(home).post("/v1/collections/labels", body, answer_s=None)
    yield Answer(done)
    if table:
        count = sum(map(len, wanted.values()))
        yield f"{plural(count, 'label')} of {len(wanted)} series: {done['changed']} changed."
    else:
        for uid, study_labels in done["labels"].items():
            yield f"{uid}  {', '.join(map('='.join, study_labels.items())) or 'no labels'}"
        if not done["labels"]:
            yield "No series has a label."


def _read(file: Path, encoding: str) -> dict[str, dict[str, str]]:
    from meshpacs.features.research.datasets.labels import SERIES_HEADINGS, read_table

    table = read_table(file, encoding)
    source = table.source
    if table.ignored and "path" not in table.ignored:  # else it is an exported table
        columns = ", ".join(table.ignored)
        print_lines(warning(f"Not read, as exports have such columns already: {columns}."))
    _tell_rewritten(
        heading
        for at, heading in enumerate(source.headings)
        if at != source.column(*SERIES_HEADINGS)
    )
    if source.comments:
        lines = ", ".join(f"line {line}" for line in source.comments[:10])
        more = f", and {len(source.comments) - 10} more" if len(source.comments) > 10 else ""
        print_lines(warning(f"Skipped as comments, with # and no series: {lines}{more}."))
    texts = (text for labels in table.labels.values() for pair in labels.items() for text in pair)
    if example := source.guessed_example(texts):
        advice = f'Read as Windows-1252. If "{example}" is wrong, repeat it with --encoding.'
        print_lines(warning(advice))
    return table.labels


def _tell_rewritten(keys: Iterable[str]) -> None:
    from meshpacs.features.research.datasets.labels import folded_key, is_rewritten

    if read := [
        f"{key} as {folded_key(key)}" for key in keys if folded_key(key) and is_rewritten(key)
    ]:
        print_lines(warning(f"Read {', '.join(read)}."))
