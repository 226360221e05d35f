"""Converts a CiliumNodeConfig to overrides of the agent's settings.

The kubernetes component applies the result, and ``cilia migrate check`` reports it.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from cilia.contracts.label_selectors import LabelSelector
from cilia.contracts.migration import Support
from cilia.contracts.node_config import OVERRIDABLE, Override
from cilia.manifests.documents import Field
from cilia.migration.annotations import Result
from cilia.migration.fields import child, mapping_at, text_at
from cilia.migration.values.convert import convert
from cilia.migration.values.explain import NOTES, explain
from cilia.migration.values.given import HelmValue, Installation
from cilia.model.balancing.fields import read_selector_text
from cilia.runtime.text.lists import format_list

KIND: Final = "CiliumNodeConfig"
_CHART_VALUES: Final = {
    "endpoint_lockdown_on_policy_overflow": "endpointLockdownOnMapOverflow",
    "policy_deny_response": "policyDenyResponse",
}
"""Settings for which the conversion writes a value of the chart."""
_MODES: Final = ("policyAuditMode", "policyEnforcementMode")
"""Even Cilium's default would be an override, because these modes change at run time."""
_CNI_KEYS: Final = {"cni-chaining-mode", "cni-exclusive", "custom-cni-conf", "write-cni-conf-when-ready"}


class LostKey(NamedTuple):
    """A key that has no effect."""

    key: str
    support: Support
    reason: str


class NodeConfig(NamedTuple):
    """A converted CiliumNodeConfig."""

    selector: LabelSelector | None
    """None selects no node."""
    overrides: tuple[Override, ...]
    lost: tuple[LostKey, ...]


def read_node_config(at: Field, *, allowed: Sequence[str] = (), blocked: Sequence[str] = ()) -> NodeConfig:
    """Convert an object.

    Args:
        allowed: If it is not empty, only these keys count, and ``blocked`` has no effect.

    Raises:
        BadPolicy: The object is invalid, apart from its keys and their values.
    """
    spec = at.mapping().require("spec").mapping().only("defaults", "nodeSelector")
    text = spec.read("nodeSelector", read_selector_text, None)
    overrides, lost = list[Override](), list[LostKey]()
    for key, value in spec.require("defaults").mapping().labels():
        if key not in allowed if allowed else key in blocked:
            lost.append(LostKey(key, Support.UNSUPPORTED, "the Helm values nodeConfigs do not permit this key"))
        elif isinstance(result := _convert_key(key, value.text()), str):
            overrides.append(Override(OVERRIDABLE[key], result, text_at(at, "metadata", "name")))
        elif result:
            lost.append(result)
    if text is None:
        lost.append(LostKey("nodeSelector", Support.UNCHANGED, "it is missing, so no node is selected; {} selects all"))
    selector = LabelSelector.parse(text) if text else None if text is None else LabelSelector()
    return NodeConfig(selector, tuple(overrides), tuple(lost))


def _convert_key(key: str, text: str) -> str | LostKey | None:
    """Return the value of the key's setting, why it is lost, or None if Cilia behaves so anyway."""
    installation = Installation("")
    installation.set_flag(key, text, "")
    (name,) = installation.given
    installation.given.setdefault("kubeProxyReplacement", HelmValue("", True, ""))
    converted = convert(installation)
    finding = converted.findings[name]
    if not text:
        return LostKey(key, Support.UNSUPPORTED, "it is empty; write a value, or remove the key")
    if finding.support in (Support.UNKNOWN, Support.UNSUPPORTED):
        return LostKey(key, finding.support, finding.detail)
    if key in OVERRIDABLE and (value := _find_setting(converted.values, OVERRIDABLE[key])) is not None:
        return format_list(value) if isinstance(value, list) else str(value).lower()
    if name == "kubeProxyReplacement":
        return None if finding.support is Support.UNCHANGED else LostKey(key, finding.support, finding.detail)
    if (
        name in _MODES
        or name not in NOTES
        or (finding.support, finding.detail) != explain(name, installation.given, ())
    ):
        return LostKey(key, Support.UNSUPPORTED, "Cilia cannot set it for single nodes")
    return None if text.lower() in NOTES[name].unless else LostKey(key, finding.support, finding.detail)


def _find_setting(values: Mapping[str, Any], setting: str) -> object:
    if setting in _CHART_VALUES:
        return values.get(_CHART_VALUES[setting])
    return (values.get("settings", {}) | values["agent"]["settings"]).get(setting)


def check_node_config(at: Field) -> Iterator[Result]:
    """Yield the results of the migration check.

    Raises:
        BadPolicy: The object is invalid.
    """
    found, defaults = read_node_config(at), child(at, "spec", "defaults")
    if (keys := mapping_at(defaults).keys()) and keys <= _CNI_KEYS:
        yield Support.DIFFERENT, "it only controls Cilium's CNI configuration; Cilia always writes its own", at
        return
    if settings := ", ".join(f"{each.setting} = {each.value}" for each in found.overrides):
        advice = "if it is in Cilium's namespace, copy it to Cilia's, because only that one counts"
        yield Support.DIFFERENT, f"it sets {settings}; {advice}", at
    for each in found.lost:
        yield each.support, f"{each.key} has no effect: {each.reason}", child(defaults, each.key)
