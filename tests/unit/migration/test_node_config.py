"""Tests the conversion of CiliumNodeConfigs."""

import json
from collections.abc import Mapping
from typing import Any

import pytest

from cilia.manifests.documents import Document, Field
from cilia.migration.node_config import read_node_config
from cilia.migration.values.convert import convert
from cilia.migration.values.flags import HELM_KEYS
from cilia.migration.values.rendered import read_rendered
from tests.unit.cli.commands.test_migrate_check import Check, failing
from tests.unit.cli.commands.test_migrate_values import converted

EVERY_KEY = {
    "bpf-lb-acceleration": "native",
    "bpf-lb-sock-hostns-only": "false",
    "bpf-map-dynamic-size-ratio": "0.01",
    "debug": "true",
    "devices": "Eth0 bond+",
    "enable-endpoint-lockdown-on-policy-overflow": "true",
    "enable-host-legacy-routing": "true",
    "mtu": "9000",
    "policy-deny-response": "icmp",
    "tofqdns-dns-reject-response-code": "refused",
}
FOR_CILIUM = {"write-cni-conf-when-ready": "", "custom-cni-conf": "true", "cni-exclusive": "false"}


def node_config(defaults: Mapping[str, object], key: str = "cilia-system/a", **labels: str) -> dict[str, Any]:
    metadata = dict(zip(("namespace", "name"), key.split("/"), strict=True))
    spec = {"nodeSelector": {"matchLabels": labels}, "defaults": dict(defaults)}
    return {"apiVersion": "cilium.io/v2", "kind": "CiliumNodeConfig", "metadata": metadata, "spec": spec}


def parsed(defaults: Mapping[str, object]) -> Field:
    return Field(Document("a"), "", node_config(defaults))


@pytest.mark.parametrize(
    ("key", "value", "said"),
    [
        ("mtu", "5", "must be 576 to 65535"),
        ("devices", "", "it is empty"),
        ("devcies", "eth0", "does not know"),
        ("routing-mode", "native", "single nodes"),
        ("enable-wireguard", "false", "single nodes"),
        ("enable-host-firewall", "false", "single nodes"),
        ("policy-audit-mode", "false", "single nodes"),
        ("hubble-export-file-path", "/etc/cni/net.d/a", "single nodes"),
        ("enable-ipv6-big-tcp", "true", "GSO"),
        ("kube-proxy-replacement", "false", "always balances"),
    ],
)
def test_key_that_cannot_be_honoured_is_reported_and_leaves_the_others(key: str, value: str, said: str) -> None:
    found = read_node_config(parsed({key: value, "debug": "true"}))
    assert [each.setting for each in found.overrides] == ["log.level"]
    assert [(each.key, said in each.reason) for each in found.lost] == [(key, True)]


def test_only_keys_that_describe_cilias_behaviour_pass_without_a_setting_or_a_report() -> None:
    assert read_node_config(parsed({"kube-proxy-replacement": "true", "enable-bbr": "false"}))[1:] == ((), ())
    found = read_node_config(parsed(dict.fromkeys(HELM_KEYS, "other")))
    assert [each.key for each in found.lost] == [*HELM_KEYS]


def test_allowed_keys_take_precedence_over_blocked_keys() -> None:
    def settings(**limits: list[str]) -> list[str]:
        return [each.setting for each in read_node_config(parsed({"mtu": "900", "debug": "true"}), **limits).overrides]

    assert (settings(blocked=["mtu"]), settings(allowed=["none"])) == (["log.level"], [])
    assert settings(allowed=["mtu"], blocked=["mtu"]) == ["mtu"]
    given = "daemon: {allowedConfigOverrides: 'mtu,devices', blockedConfigOverrides: debug}"
    assert converted(given).values["nodeConfigs"] == {"allowedKeys": ["mtu", "devices"], "blockedKeys": ["debug"]}


@pytest.mark.parametrize(
    ("defaults", "failures", "said"),
    [
        ({"mtu": "9000"}, 0, "it sets mtu = 9000; if it is in Cilium's namespace, copy it"),
        (FOR_CILIUM, 0, "only controls Cilium's CNI configuration"),
        ({"tunnel-port": "1"}, 1, "tunnel-port has no effect"),
        ({"mtu": 9000}, 1, "must be a string"),
    ],
)
def test_migrate_check_reports_node_config(check: Check, defaults: dict[str, object], failures: int, said: str) -> None:
    report = check({"a.yaml": json.dumps(node_config(defaults))})
    assert (len(failing(report)), said in report.findings[0].detail) == (failures, True)


def test_limits_of_overrides_are_read_from_ciliums_daemon_set() -> None:
    pod = {"initContainers": [{"command": ["cilium-dbg", "build-config", "--deny-config-keys=mtu,debug"]}]}
    agent = {"kind": "DaemonSet", "metadata": {"labels": {"k8s-app": "cilium"}}, "spec": {"template": {"spec": pod}}}
    found = read_rendered("a", Field(Document("a"), "", {}), [Field(Document("a"), "", agent)])
    assert convert(found).values["nodeConfigs"] == {"blockedKeys": ["mtu", "debug"]}
