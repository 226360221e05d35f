"""``cilia policy test``: checks policies against expected verdicts, without a cluster."""

import argparse

from msgspec import Struct

from cilia.cli.commands.arguments import Parsers, add_output, command
from cilia.cli.commands.output import hint_if_slow, inform, say
from cilia.cli.commands.policy.verdicts import add_policies, read_cluster
from cilia.client.explanations import describe_explanation
from cilia.contracts.explanations import RulePath
from cilia.contracts.names import display_key
from cilia.model.policy.simulate.cases import Broken, Results, run_cases
from cilia.runtime.errors import BadInput


class CasesReport(Struct, frozen=True):
    """Result of ``cilia policy test``."""

    flows: int
    coverage_percent: float
    missed: tuple[RulePath, ...]
    broken: tuple[Broken, ...]
    notes: tuple[str, ...] = ()


def add_subcommands(subcommands: Parsers) -> None:
    """Add the subcommand."""
    parser = command(
        subcommands,
        "test",
        run,
        "run test cases against policies; needs no cluster",
        "  cilia policy test cases.yaml\n"
        "  cilia policy test cases.yaml --policies policies/ --coverage 90\n\n"
        "exit codes: 0 all cases pass, 1 a case fails or coverage is too low, 2 invalid input\n",
    )
    parser.add_argument(
        "file", help="file that describes a cluster and its test cases (docs/guides/policy.md), or - for standard input"
    )
    add_policies(parser)
    parser.add_argument(
        "--coverage",
        type=float,
        default=0.0,
        metavar="PERCENT",
        help="fail if the cases cover less than this percentage of rules",
    )
    add_output(parser, CasesReport)


def run(arguments: argparse.Namespace) -> int:
    """Run all cases."""
    cluster = read_cluster(arguments)
    if not cluster.description.cases:
        raise BadInput(arguments.file, "the file has no cases; list the expected verdicts under 'cases'")
    with hint_if_slow("evaluating the cases"):
        results = run_cases(cluster)
    if arguments.output.is_data:
        arguments.output.data(
            CasesReport(results.flows, results.coverage_percent, tuple(results.missed), results.broken, results.notes)
        )
    else:
        _print_results(results)
    return 1 if results.broken or results.coverage_percent < arguments.coverage else 0


def _print_results(results: Results) -> None:
    for broken in results.broken:
        say(f"BROKEN {broken.case}: expected {broken.expected}")
        say("\n".join(f"  {line}" for line in _explain_failure(broken)))
    for path in results.missed:
        print(f"not covered: {display_key(path.policy)}  {path.rule}")
    for each in results.notes:
        inform(each)
    hit = len(results.rules) - len(results.missed)
    inform(
        f"{results.flows} flows, {len(results.broken)} broken; "
        f"{hit} of {len(results.rules)} rules covered ({results.coverage_percent:.0f} %)"
    )


def _explain_failure(broken: Broken) -> list[str]:
    if broken.explained is None:
        return [f"{broken.source} -> {broken.destination}: the destination has no port {broken.port}"]
    return list(describe_explanation(broken.explained))
