"""Reads and changes the Helm release, for ``cilia install``, ``upgrade`` and ``uninstall``.

An installation that another tool manages is refused. ``helm template`` and Argo CD store no Helm
release, so the installation's values are unknown. Flux stores one, but would undo the change.
"""

import argparse
import json
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import cilia
from cilia.cli.commands.arguments import add_repeatable, add_seconds
from cilia.cli.commands.grammar import DRY_RUNS
from cilia.cli.commands.kubernetes.programs import Deadline, ProgramFailed, Programs
from cilia.cli.commands.kubernetes.rollout import is_awaited, is_control_plane, wait_for_rollout
from cilia.cli.commands.kubernetes.workloads import Workload, find_workloads
from cilia.cli.commands.output import inform, warn
from cilia.runtime.errors import Failure

RELEASE: Final = "cilia"
POLICY_KIND: Final = "crd/ciliumclusterwidenetworkpolicies.cilium.io"
POLICY: Final = "ciliumclusterwidenetworkpolicies.cilium.io/cilia-control-plane"
DNS_DAEMONSET: Final = "daemonset/cilia-dns"
CRD_WAIT_OPTION: Final = "--for=jsonpath={.status.acceptedNames.kind}=CiliumClusterwideNetworkPolicy"
"""Waits until the CRD has conditions. Before that, ``kubectl wait --for=condition`` fails."""

Values = Mapping[str, Any]
HOW_TO_CHANGE: Final = "Change the chart or its values there, and apply the result with pruning"
HOW_TO_REMOVE: Final = (
    "Set the value cleanup=true there, apply the result with pruning, wait until the DaemonSet cilia-cleanup "
    "is ready, delete the installation there, and run this command again"
)
_OWNER_MARKS: Final = {
    "helm.toolkit.fluxcd.io/name": "the Flux HelmRelease",
    "kustomize.toolkit.fluxcd.io/name": "the Flux Kustomization",
    "argocd.argoproj.io/tracking-id": "the Argo CD application",
    "argocd.argoproj.io/instance": "the Argo CD application",
}
"""Labels and annotations whose value begins with the owner's name."""


class NotInstalled(Failure):
    """The cluster does not have Cilia's Helm release."""

    def __init__(self, namespace: str) -> None:
        super().__init__(f"Cilia is not installed in namespace {namespace}; run 'cilia install'")


def chart() -> str:
    """Return the chart's directory: inside the package in a wheel, under deploy/ in a checkout."""
    package = Path(cilia.__file__).parent
    return str(package / "chart" if (package / "chart").exists() else package.parent / "deploy/helm/cilia")


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the options that ``install`` and ``upgrade`` share."""
    add_repeatable(parser, "--set", metavar="KEY=VALUE", help="set a Helm value; repeatable")
    add_repeatable(
        parser,
        "--set-json",
        metavar="KEY=JSON",
        help="set a Helm value that has commas, braces or backslashes, which are syntax in --set; repeatable",
    )
    add_repeatable(parser, "-f", "--values", metavar="FILE", help="file of Helm values; repeatable")
    parser.add_argument("--dry-run", choices=DRY_RUNS, default="none", help="print the manifests without applying them")
    parser.add_argument("--wait", action="store_true", help="also wait until the agents on all nodes are ready")
    add_seconds(parser, "--timeout", 600.0, "total time to wait (default %(default)s)")


def installed_values(programs: Programs) -> Values | None:
    """Return the values that the release was given; None if there is no release."""
    try:
        return json.loads(programs.helm("get", "values", RELEASE, "--output=json")) or {}
    except ProgramFailed as error:
        if "release: not found" in error.words:
            return None
        raise


def put_release(programs: Programs, values: Values, *options: str) -> str:
    """Install or upgrade the release; values in ``options`` win over ``values``."""
    return programs.helm("upgrade", "--install", RELEASE, chart(), "--values=-", *options, text=_encode_values(values))


def preview_values(programs: Programs, values: Values, *options: str) -> Values:
    """Return the values that the release would have."""
    return json.loads(put_release(programs, values, *options, "--dry-run=client", "--output=json")).get("config") or {}


def _encode_values(values: Values) -> str:
    """Return JSON that is also YAML, which has no surrogate pairs and no raw control characters."""
    text = json.dumps(values, ensure_ascii=False)
    return re.sub(r"[\x7f-\uffff]", lambda found: f"\\u{ord(found[0]):04x}", text)


def _values_option(file: str) -> str:
    """Return Helm's option for one file. Helm reads the option's value as a line of CSV."""
    escaped = file.replace('"', '""')
    return f'--values="{escaped}"' if re.search(r'[,"\n]', file) else f"--values={file}"


def value_options(arguments: argparse.Namespace) -> list[str]:
    """Return Helm's options for the values on the command line."""
    return [
        *map(_values_option, arguments.values),
        *(f"--set-json={pair}" for pair in arguments.set_json),
        *(f"--set={pair}" for pair in arguments.set),
    ]


def _remove_replaced_dns(programs: Programs) -> None:
    """Delete the DaemonSet that an interrupted move of release 0.4 has kept beside Envoy's pods."""
    if {"proxy", "dns"} <= {each.component for each in find_workloads(programs) if not each.awaits_deletion}:
        programs.kubectl("delete", DNS_DAEMONSET)


def roll_out(programs: Programs, values: Values, arguments: argparse.Namespace) -> None:
    """Install or upgrade the release, and wait until the control plane runs and has its policy."""
    options = value_options(arguments)
    if arguments.dry_run != "none":
        print(put_release(programs, values, *options, f"--dry-run={arguments.dry_run}", "--hide-notes"), end="")
        return
    deadline = Deadline(arguments.timeout)

    def wait(*words: str) -> None:
        programs.kubectl(*words, deadline.option())

    put_release(programs, values, *options)
    inform(f"waiting for the control plane; 'kubectl -n {programs.namespace} get pods' shows the progress")
    wait_for_rollout(programs, is_control_plane, deadline)
    wait("wait", "--for=create", POLICY_KIND)
    wait("wait", CRD_WAIT_OPTION, POLICY_KIND)
    wait("wait", "--for=condition=Established", POLICY_KIND)
    if (installed_values(programs) or {}).get("networkPolicy", True):
        wait("wait", "--for=create", POLICY)
    if arguments.wait:
        inform("waiting for the agents")
        wait_for_rollout(programs, is_awaited, deadline)
        _remove_replaced_dns(programs)
    for each in find_workloads(programs):
        if each.awaits_deletion:
            warn(f"{each.metadata.name} has the update strategy OnDelete: delete its old pods to update them")
    context = f":{programs.context}" if programs.context else ""
    inform(f"done; check it with 'cilia --cluster k8s{context} status'")


class ManagedElsewhere(Failure):
    """Another tool manages the installation."""

    def __init__(self, owner: str, advice: str) -> None:
        super().__init__(f"nothing was changed, because Cilia is managed by {owner}. {advice} (docs/guides/gitops.md)")


class OtherNamespace(Failure):
    """Cilia is installed in another namespace than the selected one."""

    def __init__(self, selected: str, found: str) -> None:
        super().__init__(
            f"nothing was changed, because Cilia runs in namespace {found}, not in {selected}; "
            f"set CILIA_NAMESPACE={found}"
        )


def own_values(programs: Programs, advice: str = HOW_TO_CHANGE) -> Values | None:
    """Return the values of the release that ``cilia`` may change; None if Cilia is not installed.

    Raises:
        ManagedElsewhere, OtherNamespace: Cilia runs, but not as that release.
    """
    values = installed_values(programs)
    for workload in find_workloads(programs, *(["--all-namespaces"] if values is None else [])):
        if workload.metadata.namespace != programs.namespace:
            raise OtherNamespace(programs.namespace, workload.metadata.namespace)
        if owner := _find_owner(workload, has_release=values is not None):
            raise ManagedElsewhere(owner, advice)
    return values


def _find_owner(workload: Workload, *, has_release: bool) -> str:
    marks = workload.metadata.labels | workload.metadata.annotations
    for key, owner in _OWNER_MARKS.items():
        if key in marks:
            return f"{owner} {marks[key].partition(':')[0]!r}"
    if (release := marks.get("meta.helm.sh/release-name", RELEASE)) != RELEASE:
        return f"the Helm release {release!r}"
    return "" if has_release else "a tool that applies rendered manifests, such as kubectl or Argo CD"
