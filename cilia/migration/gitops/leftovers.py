"""Finds Cilium's configuration in the files that no known tool refers to.

A plain file of values is converted. Every other sign of an installation becomes a finding, so that
an unknown tool cannot make the check pass.
"""

import os
import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from cilia.contracts.migration import MigrationFinding
from cilia.manifests.documents import Field
from cilia.migration.fields import is_object, mapping_at, text_at
from cilia.migration.gitops.repository import MANIFEST_SUFFIXES
from cilia.migration.values.explain import NOTES
from cilia.migration.values.flags import HELM_KEYS
from cilia.migration.values.given import Installation, unread_values

OBJECT_RE: Final = re.compile(r"""\bkind["']?\s*[:=]\s*["']?(Cilium\w+|NetworkPolicy|Gateway|[A-Z]+Route)\b""")
_CILIUM_ONLY_KEYS: Final = frozenset(
    {
        *("autoDirectNodeRoutes", "bgpControlPlane", "hostFirewall", "hubble", "ipMasqAgent", "ipv4NativeRoutingCIDR"),
        *("k8sServiceHost", "kubeProxyReplacement", "l2announcements", "policyAuditMode", "policyEnforcementMode"),
        *("rollOutCiliumPods", "routingMode", "tunnelProtocol"),
    }
)
"""Keys that identify a file as values of Cilium's chart."""
_TOP_KEYS: Final = {"extraConfig", "extraArgs", "extraEnv", "devices", "labels", "global", "sops"} | {
    key.partition(".")[0] for key in (*NOTES, *HELM_KEYS.values())
}
_VALUES_FILE: Final = re.compile(r"(^|[/\\])(cilium[/\\]([^/\\]+[/\\])?[^/\\]*values|cilium.values|values.cilium)")
_WRAPPERS: Final = ("cilium", "cilium_values", "cilium_helm_values")
_COMMAND: Final = re.compile(
    r"\bcilium (install|upgrade|config set|(hubble|clustermesh) enable)\b"
    r"|\bhelm\b.{0,200}\b(install|upgrade|template)\b.{0,200}[ /]cilium\b(?![-/.])|\bpatch\b.{0,99}\bcilium-config\b"
)
_SETTING: Final = re.compile(
    rf"""\b({"|".join(sorted(_CILIUM_ONLY_KEYS - {"hubble", "routingMode"}))})\b|\bcilium_(encrypt|kube_proxy|policy)"""
    r"""|\b(chart|chart_ref|chartName|chartname|cni|kube_network_plugin)"?\s*[:=]\s*["']?(\S{0,200}/)?cilium\b(?![-/.])"""
    r"""|^\s*- ["']?https?://\S{0,200}cilium\S{0,200}\.ya?ml"""
)


def find_values_files(files: Mapping[str, Sequence[Field]]) -> Iterator[tuple[str, Installation]]:
    """Yield each file of Cilium's values, with the installation that it describes."""
    by_directory = defaultdict[str, dict[str, list[Field]]](dict)
    for path, documents in files.items():
        if layers := [_unwrap(at) for at in documents if mapping_at(at) and not text_at(at, "kind")]:
            by_directory[os.path.dirname(path)][path] = layers
    for plain in by_directory.values():
        certain = [path for path, layers in plain.items() if _VALUES_FILE.search(path) or any(map(_is_values, layers))]
        possible = {path for path, layers in plain.items() if all(mapping_at(at).keys() <= _TOP_KEYS for at in layers)}
        for path in certain:
            found = Installation(path)
            for at in plain[path]:
                found.add_layer(at)
            if others := sorted(map(os.path.basename, possible.union(certain) - {path})):
                found.mark_unreadable(plain[path][0], f"nothing says whether it is merged with {', '.join(others[:5])}")
            yield path, found


def check_leftover(path: str, text: str, documents: Sequence[Field], *, is_read: bool) -> Iterator[MigrationFinding]:
    """Yield a finding if a file configures Cilium in a way that the check does not evaluate.

    Args:
        is_read: An installation takes values from the file, or it is a patch that was applied.
    """
    kinds = (("HelmRelease", "cilium"), ("HelmChartConfig", "cilium"), ("ConfigMap", "cilium-config"))
    if not is_read and any(is_object(at, *each) for at in documents for each in kinds):
        yield unread_values("it changes an installation of Cilium that was not found", path)
        return
    if not (is_read or path.endswith(MANIFEST_SUFFIXES)) and _VALUES_FILE.search(path):
        yield unread_values("it is a template", path)
        return
    for number, line in enumerate(re.sub(r"\\\r?\n", " ", text).splitlines(), 1):
        code = re.split(r"(?:^|\s)(?:#|//)", line, maxsplit=1)[0]
        if ("cilium" in code and _COMMAND.search(code)) or (not is_read and _SETTING.search(code)):
            source = path if "\\\n" in text else f"{path}:{number}"
            yield unread_values(
                "it configures Cilium through a program or template that the check does not run", source
            )
            return


def has_configuration(path: str, text: str) -> bool:
    """Return True if a file seems to have objects or values for Cilium."""
    is_named = OBJECT_RE.search(text) or _VALUES_FILE.search(path)
    return bool(is_named or [*check_leftover(path, text, (), is_read=False)])


def _unwrap(at: Field) -> Field:
    """Return Cilium's values in those of a wrapper chart, or among Ansible's variables."""
    return next((each for key, each in mapping_at(at).items() if key in _WRAPPERS and mapping_at(each)), at)


def _is_values(at: Field) -> bool:
    keys = mapping_at(at).keys()
    is_wrapped = bool(at.path) and bool(keys & {"encryption", "ipam", "bpf", "extraConfig"})
    return is_wrapped or bool(keys & _CILIUM_ONLY_KEYS) or text_at(at, "encryption", "type") in ("wireguard", "ipsec")
