"""The generated pages in docs/reference are current, and each entry has a description."""

import json
import re
import subprocess
import sys
import tomllib

import pytest

from cilia.abi import maps
from cilia.abi.enums import DropReason
from cilia.flows.hubble.metric_options import CONTEXT_LABELS, IDENTIFIERS, OPTIONS
from cilia.runtime.configuration.config import groups_of, load, settings_of
from cilia.runtime.configuration.descriptions import describe_field
from services.agent.base.datapath.loader.settings import MapSizes
from services.agent.core.flows.settings import FlowMetricsConfig
from tools.reference import commands
from tools.reference.__main__ import DIRECTORY, NOTICE
from tools.reference.helm_values import read_comments
from tools.reference.limits import SECTIONS
from tools.reference.metrics import CATALOG, read_metrics
from tools.reference.settings import find_components
from tools.tree import ROOT

COMPONENTS = find_components()
PARSERS = ("cilia/manifests/*.py", "cilia/model/policy/language/*.py", "cilia/model/balancing/**/*.py")
LIMITS_OF_MESSAGES = {"cilia.manifests.documents.MAX_ERRORS", "cilia.model.policy.language.warnings.MAX_WARNINGS"}


def test_generated_reference_pages_are_up_to_date() -> None:
    # A new process, as for `make reference`: other tests import and patch the commands' modules.
    code = "import json, tools.reference.__main__ as tool; print(json.dumps(tool.render_pages()))"
    pages = json.loads(subprocess.check_output((sys.executable, "-c", code), cwd=ROOT))
    assert {path.name for path in DIRECTORY.iterdir() if path.read_text().startswith(NOTICE)} == pages.keys()
    for name, text in pages.items():
        assert (DIRECTORY / name).read_text().splitlines() == text.splitlines(), "run `make reference`"


def test_reference_docs_cover_every_installed_program() -> None:
    scripts = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["scripts"]
    assert scripts.keys() - COMPONENTS.keys() == {"cilia"}


@pytest.mark.parametrize("program", COMPONENTS)
def test_every_setting_and_group_has_a_description_without_sphinx_roles(program: str) -> None:
    for group in groups_of(COMPONENTS[program]):
        texts = {each.name: describe_field(group.struct, each.path[-1]) for each in group.settings}
        for name, text in {group.name or program: group.description, **texts}.items():
            assert text.endswith("."), f"{name} needs a docstring that ends with a full stop"
            assert not re.search(r":\w+:`", text), name


@pytest.mark.parametrize("program", COMPONENTS)
def test_help_output_lists_every_flag_and_environment_variable(
    program: str, capsys: pytest.CaptureFixture[str]
) -> None:
    config = COMPONENTS[program]
    with pytest.raises(SystemExit, match="0"):
        load(config, ["--help"], {}, program=program)
    words = set(re.findall(r"[\w-]+", capsys.readouterr().out))
    for each in settings_of(config):
        assert {each.flag, each.variable} <= words


@pytest.mark.parametrize("name", ["endpoints", "ipcache", "policy", "non_masquerade"])
def test_documented_default_bpf_map_sizes_match_datapath(name: str) -> None:
    assert f" {getattr(maps, name.upper()).max_entries:,} entries" in describe_field(MapSizes, name)


def test_documented_metric_context_labels_match_those_agent_accepts() -> None:
    assert tuple(re.findall(r"`(\w+)`", describe_field(FlowMetricsConfig, "context"))) == CONTEXT_LABELS
    for name, choices in (("source_context", ("source", *IDENTIFIERS)), ("options", OPTIONS)):
        assert tuple(re.findall(r"`([\w:-]+)`", describe_field(FlowMetricsConfig, name))) == choices


def test_every_drop_reason_has_documented_cause() -> None:
    numbers = re.findall(r"\| (\d+) \| \w", (DIRECTORY / "drop-reasons.md").read_text())
    assert sorted(map(int, numbers)) == sorted(DropReason)


@pytest.mark.parametrize("page", ["metrics.md", "helm-values.md", "limits.md"])
def test_every_reference_docs_entry_has_a_description(page: str) -> None:
    rows = [line for line in (DIRECTORY / page).read_text().splitlines() if line.startswith("| ")]
    assert len(rows) > 50
    assert [row for row in rows if row.startswith("|  |") or row.endswith("|  |")] == []


def test_the_metrics_catalog_names_only_metrics_that_exist() -> None:
    page = (DIRECTORY / "metrics.md").read_text()
    names = (f"{name}`" for name in CATALOG["labels"])
    starts = (*names, *CATALOG["prefixes"], *(f"cilia_{part}_" for part in CATALOG["counters"]))
    assert [start for start in starts if f"| `{start}" not in page] == []


def test_metrics_reference_never_reuses_help_text_of_previous_metric() -> None:
    source = "text = 'first'\nm.gauge('a', text, read, kind=x)\ntext = compute()\nm.counters('b_total', text, read)"
    assert [*read_metrics(source)] == [("cilia_a", "gauge", "kind", "first"), ("b_total", "counter", "", "")]


def test_helm_reference_describes_value_only_with_comment_directly_above_it() -> None:
    text = "# Header.\n\na:\n  # Two\n  # lines.\n  b: 1\n  c: 2\n"
    assert read_comments(text) == {"a": "", "a.b": "Two lines.", "a.c": ""}


def test_reference_docs_list_every_policy_and_service_limit() -> None:
    constants = {
        ".".join((*path.relative_to(ROOT).with_suffix("").parts, name))
        for pattern in PARSERS
        for path in ROOT.glob(pattern)
        for name in re.findall(r"^MAX_\w+", path.read_text(), re.MULTILINE)
    }
    assert constants - {name for section in SECTIONS.values() for name in section["constants"]} == LIMITS_OF_MESSAGES


def test_command_reference_describes_each_option_once_and_names_it_at_every_command() -> None:
    page = "\n".join(commands.render())
    rows = re.findall(r"^\| `-.*", page, re.MULTILINE)
    assert len(rows) == len(set(rows))
    sections = {each.partition("\n")[0]: each for each in re.split(r"^#+ ", page, flags=re.MULTILINE)}
    references = re.findall(r"^- As for \[(.+?)\]\(.+?\): (.+)", page, re.MULTILINE)
    assert references
    for command, flags in references:
        for flag in re.findall(r"`(.+?)`", flags):
            assert re.search(rf"^\| `(\S+, )*{flag}[ ,`]", sections[command], re.MULTILINE), (command, flag)
    for command in ("cilia monitor", "cilia flows", "cilia top"):
        assert "--from-pod" in sections[command]
