"""Refuses to change an installation that another tool manages.

``helm template`` and Argo CD store no Helm release, so the installation's values are unknown. Flux
stores one, but would undo the change.
"""

from typing import Final

from cilia.cli.commands.kubernetes.programs import Programs
from cilia.cli.commands.kubernetes.release import RELEASE, Values, installed_values
from cilia.cli.commands.kubernetes.workloads import Workload, find_workloads
from cilia.runtime.errors import Failure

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
