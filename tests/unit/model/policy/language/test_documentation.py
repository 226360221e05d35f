"""Tests that the examples in docs/guides/policy.md work as printed."""

import re
from pathlib import Path

from cilia.cli.commands.cli import build_parser
from cilia.model.policy.simulate.cases import run_cases
from cilia.model.policy.simulate.cluster import build_cluster
from cilia.model.policy.simulate.description import Description, read_description
from cilia.model.policy.simulate.verdicts import evaluate_all
from laboratory.command_line import cilia

PAGE = (Path(__file__).parents[5] / "docs/guides/policy.md").read_text()
EXAMPLE = re.findall(r"```yaml\n(.*?)```", PAGE.partition("## Policies as code")[2], re.DOTALL)[0]


def test_documented_policy_test_example_passes_with_full_rule_coverage() -> None:
    world = build_cluster(read_description(EXAMPLE, "docs/guides/policy.md"))
    results = run_cases(world)
    assert (results.broken, results.coverage_percent) == ((), 100.0)
    assert len(list(evaluate_all(world, world.description.probes))) == 3 * 2 * 3


def test_every_simulated_cluster_file_field_is_documented() -> None:
    reference = (Path(__file__).parents[5] / "docs/reference/policy-tools.md").read_text()
    assert [name for name in Description.__struct_fields__ if f"`{name}`" not in reference] == []


def test_every_documented_policy_command_parses() -> None:
    for line in re.findall(r"^cilia (.*?)(?: +[#>].*)?$", PAGE, re.MULTILINE):
        noun, second = line.split()[:2]
        arguments = build_parser([noun]).parse_args(line.split())
        assert getattr(arguments, "verb", second) == second


def test_every_policy_subcommand_help_has_examples() -> None:
    for verb in ("apply", "explain", "history", "rollback", "blame", "test", "verdicts"):
        done = cilia("policy", verb, "--help")
        assert f"examples:\n  cilia policy {verb}" in done.stdout
