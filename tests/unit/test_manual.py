"""The manual's anchors resolve, its index is complete, and its commands and YAML are accepted.

tests/unit/tools/test_papers.py checks that linked and named files exist.
"""

import re
import shlex
from pathlib import Path

import pytest
import yaml

from cilia.abi.enums import DropReason
from cilia.cli.commands.cli import build_parser
from cilia.cli.commands.grammar import reorder_arguments
from cilia.manifests.texts import read_documents
from cilia.migration.node_config import read_node_config
from cilia.model.balancing.parse import KINDS, parse_objects
from cilia.model.policy.language.parse import parse_policies
from services.agent.core.flows.naming import reason_name
from tools.papers import PAPERS
from tools.tree import ROOT

PAGES = sorted(str(path.relative_to(ROOT)) for pattern in PAPERS for path in ROOT.glob(pattern))
FENCED = re.compile(r"^```(\w*)\n(.*?)^```", re.MULTILINE | re.DOTALL)
COMMAND = re.compile(r"(?:^|\| |&& )cilia ([^|&<>\n]*)", re.MULTILINE)
READING_FOLDERS = ("getting-started", "concepts", "guides", "operations")
MAX_READING_WORDS = 50_000
MAX_PAGES = 110


def prose(path: Path) -> str:
    return FENCED.sub("", path.read_text())


def blocks(page: str, *languages: str) -> list[str]:
    return [text for language, text in FENCED.findall((ROOT / page).read_text()) if language in languages]


def links(path: Path) -> list[tuple[Path, str]]:
    """Return the target file and the anchor of each relative link."""
    found = re.findall(r"\]\(([^)#\s:]*)(?:#([^)\s]*))?\)", prose(path))
    return [((path.parent / target).resolve() if target else path, anchor) for target, anchor in found]


def anchors(path: Path) -> set[str]:
    """Return the anchors that GitHub gives to a page's headings."""
    headings = re.findall(r"^#+ (.+)$", prose(path), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.parametrize("page", PAGES)
def test_every_docs_link_anchor_points_to_existing_heading(page: str) -> None:
    broken = [(path.name, anchor) for path, anchor in links(ROOT / page) if anchor and anchor not in anchors(path)]
    assert broken == []


def test_every_docs_page_is_at_most_two_links_from_the_index() -> None:
    index = ROOT / "docs/README.md"
    listed = {path for path, _ in links(index) if path.suffix == ".md" and path.exists()}
    reached = {index, *listed, *(path for page in listed for path, _ in links(page))}
    assert set((ROOT / "docs").rglob("*.md")) - reached == set()


def test_every_docs_page_is_in_a_folder_named_after_a_section_of_the_index() -> None:
    docs = ROOT / "docs"
    sections = re.findall(r"^## (.+)$", prose(docs / "README.md"), re.MULTILINE)
    folders = {docs / section.lower().replace(" ", "-") for section in sections}
    assert [page for page in docs.rglob("*.md") if page.parent not in folders] == [docs / "README.md"]


def test_manual_stays_under_page_limit() -> None:
    assert len([*(ROOT / "docs").rglob("*.md")]) <= MAX_PAGES, "add a section to the feature's guide or reference page"


def test_user_manual_sections_stay_under_word_limit() -> None:
    words = {
        folder: sum(len(page.read_text().split()) for page in (ROOT / "docs" / folder).glob("*.md"))
        for folder in READING_FOLDERS
    }
    assert all(words.values())
    assert sum(words.values()) < MAX_READING_WORDS, f"delete repetition, or move details to the reference: {words}"


@pytest.mark.parametrize("page", PAGES)
def test_every_yaml_example_in_docs_is_accepted_by_its_parser(page: str) -> None:
    for block in blocks(page, "yaml"):
        for text in block.split("\n---\n"):
            document = yaml.safe_load(text)
            if "CiliumNodeConfig" in text:
                found = read_node_config(*read_documents(text, page))
                assert (bool(found.overrides), found.lost) == (True, ())
            elif "kind" in document:  # other blocks are fragments, or files of another format
                assert (parse_objects if document["kind"] in KINDS else parse_policies)(text)


def test_every_command_in_docs_code_blocks_parses() -> None:
    parser = build_parser()
    commands = [(page, line) for page in PAGES for text in blocks(page, "", "sh") for line in COMMAND.findall(text)]
    assert len(commands) > 100
    for page, line in commands:
        try:
            parser.parse_args(reorder_arguments(shlex.split(line, comments=True)).words)
        except SystemExit:
            pytest.fail(f"{page}: cilia {line}")


def test_troubleshooting_guide_lists_only_existing_datapath_drop_reasons() -> None:
    tables = (ROOT / "docs/operations/troubleshooting.md").read_text().partition("## Drop reasons")[2]
    cells = " ".join(re.findall(r"^\| (`[^|]+) \|", tables, re.MULTILINE))
    assert cells
    assert set(re.findall(r"`([\w-]+)`", cells)) <= {reason_name(reason) for reason in DropReason}
