"""`meshpacs case`: publishes, finds and withdraws teaching cases."""

from typing import Any

import click

from meshpacs.admin_client.transport import Client
from meshpacs.admin_client.wording import plural
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.options import yes_option
from meshpacs.cli.output import ask
from meshpacs.cli.review import ReviewOptions, review_options, run_review
from meshpacs.cli.tables import Table
from meshpacs.cli.typed_options import LIST, read_query
from meshpacs.node.core.home import Home

COMMANDS = {"Research and teaching": {"case": "Publish and find teaching cases."}}

frame_option = click.option(
    "--frame", default=1, type=click.IntRange(1), help="The frame of a multi-frame image."
)


@click.group()
def case() -> None:
    """Publish and find teaching cases.

    They are shared in a community, which `meshpacs collection new` forms.
    """


@node_command(case)
@click.argument("community")
@click.argument("study_uid")
@click.option("--diagnosis", required=True, help="One line, without names, numbers or dates.")
@click.option("--discussion", default="", help="History, findings and what to learn from them.")
@click.option(
    "--series", multiple=True, callback=LIST, metavar="UID", help="Only this series. Default: all."
)
@click.option(
    "--key-image",
    "image",
    default="",
    metavar="UID",
    help="The image that represents the case. Default: the middle image of the largest series.",
)
@frame_option
@review_options
@yes_option
def publish(*, review: ReviewOptions, yes: bool, home: Home, **draft: Any) -> Output:
    """Review a study of this clinic, and publish it pseudonymised.

    It replaces an earlier case of this study. With --save, nothing is published yet.
    """
    client = Client(home)
    name = client.post("/v1/cases/prepare", {"case": draft}, answer_s=None)["review"]
    view = run_review(client, name, review)
    if review.save:
        yield Answer(view)
        return
    instances = plural(view["instances"], "instance")
    if not yes and view["instances"]:
        ask(f"Publish {instances} to {draft['community']}?")
    done = client.post("/v1/cases/publish", {"review": name}, answer_s=None)
    yield Answer(done)
    yield f"Published {instances} to {done['community']} as {done['study_uid']}."


@node_command(case)
@click.argument("words", nargs=-1)
@click.option(
    "--like",
    nargs=2,
    metavar="STUDY_UID IMAGE_UID",
    help="List the cases that are most similar to this image first.",
)
@frame_option
@click.option("--community", default="", metavar="NAME", help="Search only this community.")
@click.option(
    "--after",
    default="",
    metavar="PLACE",
    help="Continue a list, from the place that its last line names.",
)
def find(
    words: tuple[str, ...], like: tuple[str, str] | None, frame: int, home: Home, **more: str
) -> Output:
    """Find the cases with WORDS, the newest or most similar first.

    WORDS are written as for `meshpacs find --text`. Exits with 1 if a clinic has not answered.
    """
    body = {"text": read_query(" ".join(words)), "like": like and (*like, frame), **more}
    found = Client(home).post("/v1/cases/find", body, answer_s=None)
    silent = found["not_answered"]
    yield Answer(found, incomplete=silent)
    table = Table("Diagnosis", "Modality", "Clinic", "Community", *(["Similarity"] if like else ()))
    for entry in found["cases"]:
        about = [entry[key] for key in ("diagnosis", "modality", "clinic", "community")]
        table.add_row(*about, *([f"{entry['similarity']:.2f}"] if like else ()))
    yield table
    if found["after"]:
        yield f"There are more: add --after={found['after']}"
    if found["not_compared"]:
        yield f"Not compared, for lack of a picture: {plural(found['not_compared'], 'case')}."
    asked = len(found["asked"])
    missing = f", not {', '.join(silent)}" if silent else ""
    yield (
        f"{plural(len(found['cases']), 'case')}; {asked - len(silent)} of "
        f"{plural(asked, 'clinic')} answered{missing}"
    )


@node_command(case, "list")
def list_(home: Home) -> Output:
    """List the cases that this clinic has published."""
    found = Client(home).get("/v1/cases", may_take_long=True)
    yield Answer(found)
    table = Table("Community", "Diagnosis", "Study UID")
    for entry in found["cases"]:
        diagnosis = entry["diagnosis"] or "(not in the backup: publish it again)"
        table.add_row(entry["community"], diagnosis, entry["original"] or entry["study_uid"])
    yield table or "This clinic has published no case."


@node_command(case)
@click.argument("community")
@click.argument("study_uid")
def withdraw(home: Home, **which: str) -> Output:
    """Withdraw a case of this clinic. The other clinics delete it."""
    done = Client(home).post("/v1/cases/withdraw", which, answer_s=None)
    yield Answer(done)
    yield "Withdrawn. The other clinics delete the case once they can be reached."
