"""The manual: generated pages are current, and links, paths and commands in it exist."""

import re
import shlex
from pathlib import Path

import click
import pytest
from markdown import markdown

import update_references
from manual.hooks import CommonMark
from meshpacs.cli.main import meshpacs
from meshpacs.cli.options import CommandWithOthers
from meshpacs.common.manual import anchor_of, manual_pages
from meshpacs.mesh.protocol.messages import MESSAGES

ROOT = Path(__file__).parents[1]
PAGES = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/*.md")])
each_page = pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))


def text_of(page: Path) -> str:
    return page.read_text(encoding="utf-8")


def prose_of(page: Path) -> str:
    return re.sub(r"^```.*?^```", "", text_of(page), flags=re.MULTILINE | re.DOTALL)


def links_of(page: Path) -> list[tuple[Path, str]]:
    """The file and the anchor of each link within the repository."""
    links = re.findall(r"\]\((?!https?:)([^)#]*)#?([^)]*)\)", prose_of(page))
    return [((page.parent / file).resolve() if file else page, anchor) for file, anchor in links]


def anchors_of(page: Path) -> set[str]:
    """The anchors that GitHub makes of the headings, and those that are written as HTML."""
    headings = re.findall(r"^#+ (.+)$", prose_of(page), re.MULTILINE)
    made = set(map(anchor_of, headings))
    return made | set(re.findall(r'<a id="(.*?)">', prose_of(page)))


def test_the_generated_references_are_current() -> None:
    for page, text in update_references.pages().items():
        assert text_of(page) == text, "Run `.venv/bin/python scripts/update_references.py`."


def test_the_protocol_lists_every_message_with_its_type() -> None:
    page = text_of(ROOT / "docs" / "protocol-messages.md")
    rows = re.findall(r"^\| ([\d, ]+) \| (`.*?`) \|", page, re.MULTILINE)
    listed = {
        (int(number), name)
        for numbers, names in rows
        for number, name in zip(numbers.split(","), re.findall(r"\w+", names), strict=True)
    }
    assert listed == {(each.TYPE, each.__name__) for each in MESSAGES.values()}


@each_page
def test_links_lead_to_existing_files_and_headings(page: Path) -> None:
    for file, anchor in links_of(page):
        assert file.exists()
        assert not anchor or anchor in anchors_of(file), f"{file.name}#{anchor}"


@pytest.mark.parametrize(
    ("text", "html"),
    [
        ("To do:\n- a", "<p>To do:</p><ul><li>a</li></ul>"),
        ("- a\n  - b", "<li>a<ul><li>b</li></ul></li>"),
        ("1. a\n\n       b *c*", "<li><p>a</p><pre><code>b *c*</code></pre></li>"),
        ("| a |\n|---|\n| `b\\|c` |", "<td><code>b|c</code></td>"),
    ],
)
def test_the_site_reads_markdown_as_a_git_host_does(text: str, html: str) -> None:
    assert html in markdown(text, extensions=["fenced_code", CommonMark()]).replace("\n", "")


def test_the_index_links_to_every_page() -> None:
    index = ROOT / "docs" / "README.md"
    linked = {file for file, _ in links_of(index)}
    assert linked | {index} >= set(index.parent.glob("*.md"))


@each_page
def test_source_files_that_a_page_names_exist(page: Path) -> None:
    paths = re.findall(r"`((?:meshpacs|sim|scripts|tests)/[\w/]+\.(?:py|toml|yml))`", text_of(page))
    examples = {path for path in paths if "/a/" in path}
    assert [path for path in paths if path not in examples and not (ROOT / path).exists()] == []


def test_pages_that_the_code_names_exist() -> None:
    missing = {
        f"{file.relative_to(ROOT)}: {page}"
        for folder in ("meshpacs", "sim", "scripts", "tests")
        for file in (ROOT / folder).rglob("*.py")
        for page in re.findall(r"\bdocs/[\w/-]+\.md", text_of(file))
        if not (ROOT / page).exists()
    }
    assert not missing


def test_pages_that_messages_cite_exist() -> None:
    files = [*ROOT.glob("meshpacs/**/*.py"), *ROOT.glob("sim/**/*.py"), *PAGES]
    cited = re.findall(r"`meshpacs\s+help\s+([a-z0-9-]+)`", "".join(map(text_of, files)))
    assert cited
    assert set(cited) <= set(manual_pages())


def test_sections_of_the_protocol_that_the_code_cites_exist() -> None:
    protocol = "".join(map(text_of, ROOT.glob("docs/protocol*.md")))
    sections = set(re.findall(r"^#+ ([\d.]+) ", protocol, re.MULTILINE))
    missing = {
        f"{file.relative_to(ROOT)}: {section}"
        for folder in ("meshpacs", "sim")
        for file in (ROOT / folder).rglob("*.py")
        for section in re.findall(r"\bPROTOCOL\s+(\d+(?:\.\d+)*)", text_of(file))
        if section not in sections
    }
    assert not missing


def test_the_glossary_is_in_alphabetical_order() -> None:
    for section in text_of(ROOT / "docs" / "glossary.md").split("\n## "):
        terms = re.findall(r"^\| (.*?) \|", section, re.MULTILINE)[1:]
        assert terms == sorted(terms, key=str.lower)


def command_of(words: list[str]) -> click.Command:
    """The command that the first words name."""
    command: click.Command = meshpacs
    for word in words:
        if isinstance(command, click.Group) and not word.startswith("-"):
            found = command.get_command(click.Context(command), word)
            assert found is not None, words
            command = found
        elif isinstance(command, CommandWithOthers):
            command = next((each for each in command.others if each.name == word), command)
    return command


@each_page
def test_examples_use_existing_commands_and_options(page: Path) -> None:
    text = text_of(page).replace("\\\n", "")
    blocks = re.findall(r"^ {4,}(?:sudo )?meshpacs ([a-z].*)", text, re.MULTILINE)
    inline = re.findall(r"`(?:sudo )?meshpacs\s([a-z][^`]*)`", text)
    for example in {*blocks, *inline} - {"disk 1"}:  # that is the first line of a file
        words = shlex.split(example, comments=True)
        known = {
            name for each in command_of(words).params for name in (*each.opts, *each.secondary_opts)
        } | {"--help"}
        assert {word for word in words if word.startswith("--")} <= known, example
