"""Converts the values that place, label and monitor Cilium's pods."""

from typing import Final

from cilia.manifests.documents import Value
from cilia.migration.values.conversion import Conversion
from cilia.migration.values.readers import boolean, matching

_MONITOR: Final = "prometheus.serviceMonitor"
_LISTS: Final = (
    "tolerations",
    "extraVolumes",
    "extraVolumeMounts",
    "affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms",
    "envoy.extraVolumes",
    "envoy.extraVolumeMounts",
)
_MAPS: Final = ("nodeSelector", "podLabels", "podAnnotations", "envoy.podLabels", "envoy.podAnnotations")
_OF_CILIUM: Final = ("k8s-app", "app.kubernetes.io/name", "app.kubernetes.io/component", "container.apparmor.")
"""Prefixes of the labels and annotations that identify Cilium's own pods and containers."""


def convert_pods(to: Conversion) -> None:
    """Convert the values of the agent's and Envoy's pods, and of the agent's ServiceMonitor."""
    lists, maps = list[str](_LISTS), list[str](_MAPS)
    words = dict.fromkeys(
        ("updateStrategy.type", "envoy.updateStrategy.type"),
        matching("OnDelete|RollingUpdate", "OnDelete or RollingUpdate"),
    )
    if to.read(switch := f"{_MONITOR}.enabled", boolean, False):
        to.write(switch, True, switch)
        lists += (f"{_MONITOR}.relabelings", f"{_MONITOR}.metricRelabelings")
        maps += (f"{_MONITOR}.labels", f"{_MONITOR}.annotations")
        words[f"{_MONITOR}.interval"] = matching(r"(\d+(ms|[smhdwy]))+", "a duration, such as 30s")
        words[f"{_MONITOR}.namespace"] = matching(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?", "a DNS label")
    for key, reader in words.items():
        if word := to.read(key, reader, ""):
            to.write(_target_of(key), word, key)
    for key in lists:
        if items := to.read(key, _read_mappings, None):
            to.write(_target_of(key), items, key)
    for key in maps:
        if found := read_map(to, key, _OF_CILIUM):
            to.write(_target_of(key), found, *(f"{key}.{name}" for name in found))


def _target_of(key: str) -> str:
    """Return Cilia's key. In Cilium's chart, the top-level values belong to the agent."""
    return key if key.startswith(("envoy.", _MONITOR)) else f"agent.{key}"


def read_map(to: Conversion, parent: str, skipped: tuple[str, ...] = ()) -> dict[str, str]:
    """Return the labels or annotations below a key, without those that have some prefixes."""
    found = {}
    for key, given in to.installation.given.items():
        name = key.removeprefix(f"{parent}.")
        if name == key or name.startswith(skipped):
            continue
        # An empty label, as in a node's role, is not an unset value.
        if (text := "" if given.value == "" else to.read(key, _read_text, None)) is not None:
            found[name] = text
    return found


def _read_text(value: Value) -> str:
    if not isinstance(value, str):
        raise ValueError("must be a string; put it in quotes")
    return value


def _read_mappings(value: Value) -> Value:
    if not isinstance(value, list) or not all(isinstance(each, dict) for each in value):
        raise ValueError("must be a list of mappings")
    return value
