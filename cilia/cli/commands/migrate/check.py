"""``cilia migrate check``: reports what changes when Cilia replaces Cilium."""

import argparse
import os
import re
import shutil
import subprocess
import tempfile
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Final

from cilia.cli.commands.arguments import Parsers, add_output, add_repeatable, command, parse_pair
from cilia.cli.commands.kubernetes.choice import cluster_named
from cilia.cli.commands.kubernetes.programs import programs_for
from cilia.cli.commands.migrate import cluster
from cilia.cli.commands.migrate.files import check_hidden, is_program, read_text, read_texts
from cilia.cli.commands.network.node_check import parse_network
from cilia.cli.commands.output import hint_if_slow, inform, say, warn
from cilia.contracts.migration import MigrationFinding, MigrationReport, Support
from cilia.manifests.texts import read_documents
from cilia.migration.fields import text_at
from cilia.migration.gitops.clusters import Survey
from cilia.migration.gitops.repository import NotRendered, Repository, join
from cilia.migration.report import build_report
from cilia.migration.values.given import Installation
from cilia.migration.variables import Variables
from cilia.runtime.errors import BadInput
from cilia.runtime.text.yaml_writer import write_yaml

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
_HEADER: Final = "# Converted from Cilium's values, for 'cilia install -f'.\n"
_INCOMPLETE: Final = "it may lack settings that the report lists as unknown or unsupported"
RENDER_SECONDS: Final = 120
_COMMANDS: Final = (("kustomize", "build"), ("kubectl", "kustomize"))
_NO_CLUSTER: Final = "{apiVersion: v1, kind: Config, current-context: none}"
"""A kubeconfig without a server, because some wrappers of kubectl first ask for its version."""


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
    summary = "write Cilia's Helm values to a new file, or one file for each cluster to an existing directory"
    parser.add_argument("--write-values", type=Path, metavar="FILE", help=summary)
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
        write_values(report, arguments.write_values)
    elif not report.values:
        warn("found no configuration of Cilium, so only objects were checked; pass its Helm values with --values")
    passing = (Support.UNCHANGED,) if arguments.strict else (Support.UNCHANGED, Support.DIFFERENT)
    return int(any(each.support not in passing for each in report.findings))


def _check_cluster(arguments: argparse.Namespace) -> MigrationReport:
    if arguments.var:
        raise BadInput("--var", "applies only to files; pass -f or --values")
    clusters = cluster.read_clusters(programs_for(cluster_named(arguments)))
    return build_report(clusters, pod_networks=arguments.pod_network)


def _check_files(arguments: argparse.Namespace) -> MigrationReport:
    texts, unread = read_texts(arguments.filename)
    repository = Repository(LocalDisk(arguments.filename), texts)
    named = [join("", each) for each in arguments.filename]
    manifests = [path for path in texts if path in named or not is_program(path)]
    survey = Survey(repository, manifests, dict(arguments.var))
    for path in named:
        if path in manifests:
            repository.parse(path, survey.variables)  # a file that the user has named must be valid
    found = survey.find_clusters(_read_values(arguments.values, survey.variables) if arguments.values else None)
    unread += check_hidden(named, {*repository.texts, *(join("", each) for each in arguments.values)})
    clusters = (each._replace(unread=(*unread, *each.unread)) for each in found)
    report = build_report(clusters, pod_networks=arguments.pod_network)
    if not report.findings:
        raise BadInput(
            ", ".join(arguments.filename), "found no Cilium objects or configuration; pass Helm values with --values"
        )
    return report


def _read_values(paths: list[str], variables: Variables) -> Installation:
    found = Installation(paths[0])
    for path in paths:
        for at in read_documents(variables.substitute(read_text(path)), path):
            if kind := text_at(at.mapping().at, "kind"):
                raise BadInput(f"--values {path}", f"the file contains a {kind}, not Helm values; pass it with -f")
            found.add_layer(at)
    return found


def _print_report(report: MigrationReport, *, shows_all: bool) -> None:
    names = sorted({name for each in report.findings for name in each.installations})
    if len(names) < 2:
        _print_findings(report.findings, shows_all=shows_all)
    else:
        for name in names:
            say(f"Installation {name}")
            _print_findings([each for each in report.findings if name in each.installations], shows_all=shows_all)
            say()
    if not shows_all and any(each.support is Support.UNCHANGED for each in report.findings):
        inform("-o wide also lists the objects and settings that work as they do in Cilium")


def _print_findings(findings: Sequence[MigrationFinding], *, shows_all: bool) -> None:
    counts = Counter(each.support for each in findings)
    for support in counts:
        if shows_all or support is not Support.UNCHANGED:
            say(f"{_HEADINGS[support]}:")
            for each in (each for each in findings if each.support is support):
                say(f"  {each.subject} ({each.source})")
                say(f"    {each.detail}")
            say()
    say(", ".join(f"{counts[support]} {support}" for support in Support))


def write_values(report: MigrationReport, path: Path) -> None:
    """Write one file, or one for each installation if the path is a directory.

    Raises:
        BadInput: There are no values, several for one file, or a file exists already.
    """
    texts = {name: write_yaml(values, sort_keys=True) for name, values in report.values.items()}
    if not texts:
        raise BadInput("--write-values", "found no Helm values of Cilium; select them with -f or --values")
    if path.is_dir():
        files = {path / f"{stem}.yaml": [name] for stem, name in _choose_stems(texts).items()}
    elif len(set(texts.values())) == 1:
        files = {path: [*texts]}
    else:
        found = f"found different installations of Cilium ({', '.join(texts)})"
        raise BadInput("--write-values", f"{found}; name a directory, or select one with -f or --values")
    if existing := next(filter(Path.exists, files), None):
        raise BadInput(f"--write-values {existing}", "File exists")
    bad = (each for each in report.findings if each.support in (Support.UNKNOWN, Support.UNSUPPORTED))
    doubtful = {name for each in bad if each.subject.startswith(("value", "file")) for name in each.installations}
    for file, names in files.items():
        note = "" if doubtful.isdisjoint(names) else f"# Incomplete: {_INCOMPLETE}.\n"
        try:
            with file.open("x", encoding="utf-8") as output:
                output.write(_HEADER + note + texts[names[0]])
        except OSError as error:
            raise BadInput(f"--write-values {file}", error.strerror or str(error)) from None
        inform(f"wrote {file}" if file == path else f"wrote {file} for {names[0]}")
        if note:
            warn(f"{file} is incomplete: {_INCOMPLETE}")


def _choose_stems(names: Collection[str]) -> dict[str, str]:
    """Name each installation's file after the words that tell it from the others."""
    words = {name: re.findall(r"[\w-]+", re.sub(r"\.ya?ml|:\d+| in ", " ", name).lower()) for name in names}
    stems: dict[str, str] = {}
    for name, own in words.items():
        distinct = (word for word in own if not all(word in each for each in words.values()))
        stem = "-".join(dict.fromkeys(distinct))[-100:] or "cilia"
        while stem in stems:
            stem += f"-{len(stems)}"
        stems[stem] = name
    return stems


class LocalDisk:
    """The file system, as :class:`cilia.migration.gitops.repository.Disk`."""

    def __init__(self, given: Sequence[str]) -> None:
        self._given = {Path(os.path.abspath(each)) for each in given}
        self._rendered: dict[tuple[tuple[str, str], ...], str] = {}

    def read(self, path: str) -> str:
        """Return the text of a file. A device or pipe is refused, because it may never end."""
        if path == "-" or not os.path.isfile(path):
            raise BadInput(path, "no such file")
        return read_text(path)

    def entries(self, path: str) -> Sequence[str] | None:
        """Return the sorted names in a directory, or None if it cannot be listed."""
        try:
            return sorted(os.listdir(path))
        except (OSError, ValueError):
            return None

    def follow(self, path: str) -> str:
        """Return the target of a symbolic link, or any other path itself."""
        parent = os.path.dirname(path)
        return (
            join(parent, os.path.relpath(os.path.realpath(path), os.path.realpath(parent)))
            if os.path.islink(path)
            else path
        )

    def locate(self, path: str, origin: str) -> str | None:
        """Find a path below the root of the Git checkout, or else below a given directory."""
        parents = Path(os.path.abspath(origin)).parents
        checkouts = [each for each in parents if os.path.exists(each / ".git")][:1]
        for root in (*checkouts, *(each for each in reversed(parents) if each in self._given)):
            found = Path(join(str(root), path.lstrip("/")))
            if found.is_relative_to(root) and os.path.exists(found):
                return str(found) if os.path.isabs(origin) else os.path.relpath(found)
        return None

    def kustomize(self, files: Mapping[str, str], directory: str) -> str:
        """Build a tree in a temporary directory.

        Raises:
            NotRendered: Neither program is installed, or the build has failed.
        """
        if (key := tuple(files.items())) not in self._rendered:
            with tempfile.TemporaryDirectory(prefix="cilia-migrate-") as root:
                for name, text in files.items():
                    Path(root, name).parent.mkdir(exist_ok=True)
                    Path(root, name).write_text(text, encoding="utf-8", errors="replace")
                self._rendered[key] = _build(root, directory)
        return self._rendered[key]


def _build(root: str, directory: str) -> str:
    command = next(([path, verb] for name, verb in _COMMANDS if (path := shutil.which(name))), None)
    if command is None:
        raise NotRendered("install kustomize or kubectl, or check the rendered output")
    environment = os.environ | {"KUBECONFIG": os.path.join(root, "kubeconfig")}
    Path(root, "kubeconfig").write_text(_NO_CLUSTER, encoding="utf-8")
    try:
        ended = subprocess.run(
            [*command, directory],
            cwd=root,
            env=environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            encoding="utf-8",
            errors="replace",
            check=False,
            timeout=RENDER_SECONDS,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise NotRendered(f"failed to run Kustomize: {error}") from None
    if ended.returncode:
        words = " ".join(line for line in ended.stderr.splitlines() if not line.startswith("# Warning"))
        raise NotRendered(f"Kustomize failed: {words.replace(root, '')[-300:]}")
    return ended.stdout
