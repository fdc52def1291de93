"""MkDocs hooks that make the site show the pages as a git host shows them."""

from xml.etree import ElementTree as ET

from markdown import Extension, Markdown
from markdown.blockprocessors import BlockProcessor
from markdown_it import MarkdownIt
from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

from meshpacs.common.manual import PAGES_OUTSIDE_DOCS, ROOT, anchor_of


class WholePage(BlockProcessor):
    """Parses all blocks of a page at once. HTML in a page must be well-formed XML."""

    def test(self, _parent: ET.Element, _block: str) -> bool:
        return True

    def run(self, parent: ET.Element, blocks: list[str]) -> None:
        html = MarkdownIt("commonmark").enable("table").render("\n\n".join(blocks))
        parent.extend(ET.fromstring(f"<div>{html}</div>"))
        for anchor in parent.iterfind(".//a[@id]"):
            anchor.tag = "span"  # MkDocs expects an `href` in every `a`
        blocks.clear()


class CommonMark(Extension):
    """Replaces the parser of Python-Markdown, which misreads nested lists and code in lists.

    MkDocs still gets an element tree, in which it finds the headings and checks the links.
    """

    def extendMarkdown(self, md: Markdown) -> None:  # noqa: N802
        md.preprocessors.deregister("fenced_code_block")
        md.preprocessors.deregister("html_block")
        md.treeprocessors.deregister("inline")
        md.parser.blockprocessors.register(WholePage(md.parser), "commonmark", priority=1000)


def on_config(config: MkDocsConfig) -> None:
    config.markdown_extensions.append(CommonMark())
    config.mdx_configs["toc"]["slugify"] = anchor_of


def on_files(files: Files, config: MkDocsConfig) -> None:
    for name in PAGES_OUTSIDE_DOCS:
        files.append(File.generated(config, name, abs_src_path=str(ROOT / name)))


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """Adjust the links into and out of `docs/`: on the site, all pages are in one folder."""
    prefix = "docs/" if page.file.src_uri in PAGES_OUTSIDE_DOCS else "../"
    return markdown.replace(f"]({prefix}", "](")
