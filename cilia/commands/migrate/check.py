"""``cilia migrate check``: reports what changes when Cilia replaces Cilium."""

import argparse
import os
from collections import Counter
from pathlib import Path
from typing import Final

from cilia.commands.arguments import Parsers, add_output, add_repeatable, command, parse_pair
from cilia.commands.kubernetes.choice import cluster_named
from cilia.commands.kubernetes.programs import programs_for
from cilia.commands.migrate import cluster
from cilia.commands.migrate.files import read_text, read_texts
from cilia.commands.network.node_check import parse_network
from cilia.commands.output import hint_if_slow, inform, say, warn
from cilia.contracts.migration import MigrationReport, Support
from cilia.errors import BadInput
from cilia.migration.fields import text_at
from cilia.migration.installations import find_installations
from cilia.migration.report import build_report
from cilia.migration.repository import check_unreadable, read_repository
from cilia.migration.values.given import Installation
from cilia.migration.variables import find_variables, substitute
from cilia.policy.language.texts import read_documents
from cilia.text.yaml_writer import write_yaml

_EXAMPLES: Final = """\
  cilia migrate check
  cilia migrate check -f examples/migration/flux-bgp --write-values cilia.yaml

exit codes: 0 everything works, 1 something is unsupported or unknown, 2 invalid input
"""
_HEADINGS: Final = {
    Support.UNSUPPORTED: "Unsupported",
    Support.UNKNOWN: "Unknown",
    Support.DIFFERENT: "Works differently",
    Support.UNCHANGED: "Works unchanged",
}


def add_subcommand(subcommands: Parsers) -> None:
    """Add the subcommand."""
    parser = command(
        subcommands, "check", check, "report how Cilium's objects and Helm values would work in Cilia", _EXAMPLES
    )
    summary = "check this file or directory (- for standard input) instead of the cluster; repeatable"
    add_repeatable(parser, "-f", "--filename", type=str, metavar="PATH", help=summary)
    summary = "file with Cilium's Helm values (default: those found in the cluster or in the -f files); repeatable"
    add_repeatable(parser, "--values", type=str, metavar="FILE", help=summary)
    summary = "value to substitute for ${NAME} in the files; repeatable"
    add_repeatable(parser, "--var", type=parse_pair, metavar="NAME=VALUE", help=summary)
    summary = "pod CIDR (default: the one in Cilium's Helm values); repeatable"
    add_repeatable(parser, "--pod-network", type=parse_network, metavar="CIDR", help=summary)
    parser.add_argument("--write-values", type=Path, metavar="FILE", help="write Cilia's Helm values to a new file")
    parser.add_argument(
        "--strict", action="store_true", help="also exit with code 1 if an object or value works differently in Cilia"
    )
    add_output(parser, MigrationReport)


def check(arguments: argparse.Namespace) -> int:
    """Print the report, and write the values."""
    with hint_if_slow("reading the objects"):
        report = _check_files(arguments) if arguments.filename or arguments.values else _check_cluster(arguments)
    if arguments.output.is_data:
        arguments.output.data(report)
    else:
        _print_report(report, shows_all=arguments.output.form == "wide")
    if arguments.write_values:
        _write_values(report, arguments.write_values)
    elif not report.values:
        warn("found no configuration of Cilium, so only objects were checked; pass its Helm values with --values")
    passing = (Support.UNCHANGED,) if arguments.strict else (Support.UNCHANGED, Support.DIFFERENT)
    return int(any(each.support not in passing for each in report.findings))


def _check_cluster(arguments: argparse.Namespace) -> MigrationReport:
    if arguments.var:
        raise BadInput("--var", "applies only to files; pass -f or --values")
    programs = programs_for(cluster_named(arguments))
    objects, unread = cluster.read_objects(programs)
    installations = cluster.read_installations(programs)
    return build_report(objects, installations, pod_networks=arguments.pod_network, unread=unread)


def _check_files(arguments: argparse.Namespace) -> MigrationReport:
    texts, unread = read_texts(arguments.filename)
    repository = read_repository(texts, dict(arguments.var))
    for path in map(os.path.normpath, arguments.filename):
        if path in repository.errors:
            raise repository.errors[path]
    unread += check_unreadable(repository, texts)
    if arguments.values:
        installations = [_read_values(arguments.values, find_variables(repository.documents) | dict(arguments.var))]
    else:
        installations = find_installations(repository)
    report = build_report(repository.documents, installations, pod_networks=arguments.pod_network, unread=unread)
    if not report.findings:
        raise BadInput(
            ", ".join(arguments.filename), "found no Cilium objects or configuration; pass Helm values with --values"
        )
    return report


def _read_values(paths: list[str], variables: dict[str, str]) -> Installation:
    found = Installation(paths[0])
    for path in paths:
        for at in read_documents(substitute(read_text(path), variables), path):
            if kind := text_at(at.mapping().at, "kind"):
                raise BadInput(f"--values {path}", f"the file contains a {kind}, not Helm values; pass it with -f")
            found.add(at)
    return found


def _print_report(report: MigrationReport, *, shows_all: bool) -> None:
    counts = Counter(each.support for each in report.findings)
    for support in counts:
        if shows_all or support is not Support.UNCHANGED:
            say(f"{_HEADINGS[support]}:")
            for each in (each for each in report.findings if each.support is support):
                say(f"  {each.subject} ({each.source})")
                say(f"    {each.detail}")
            say()
    say(", ".join(f"{counts[support]} {support}" for support in Support))
    if counts[Support.UNCHANGED] and not shows_all:
        inform("-o wide also lists the objects and settings that work as they do in Cilium")


def _write_values(report: MigrationReport, path: Path) -> None:
    texts = {write_yaml(values, sort_keys=True) for values in report.values.values()}
    if len(texts) != 1:
        found = (
            f"different installations of Cilium ({', '.join(report.values)})" if texts else "no Helm values of Cilium"
        )
        raise BadInput("--write-values", f"found {found}; select one with -f or --values")
    try:
        with path.open("x", encoding="utf-8") as file:
            file.write(f"# Converted from Cilium's values, for 'cilia install -f'.\n{texts.pop()}")
    except OSError as error:
        raise BadInput(f"--write-values {path}", error.strerror or str(error)) from None
    inform(f"wrote {path}")
    if any(each.support is Support.UNKNOWN and each.subject.startswith("value") for each in report.findings):
        warn(f"{path} is incomplete: it lacks the Helm values that the report lists as unknown")
