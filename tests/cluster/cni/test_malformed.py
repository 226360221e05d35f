"""Tests that malformed CNI input gives one error document on stdout, exits non-zero and changes
nothing.
"""

import json
from collections.abc import Callable, Mapping
from typing import Any

import pytest

from cilia.cli.localcluster.cluster import LocalCluster
from laboratory.runtimes.plugin import Plugin
from tests.cluster.cni.conftest import NODE
from tests.cluster.cni.node import holdings

pytestmark = pytest.mark.cluster

VERSION, FIELD, UNKNOWN, ENVIRONMENT, DECODING, CONFIG, CONFLICT = 1, 2, 3, 4, 6, 7, 101
LONG = "x" * 2000

TEXTS: dict[str, bytes] = {
    "nothing": b"",
    "a space": b" ",
    "no JSON": b"cilia",
    "a list": b"[]",
    "a number": b"7",
    "null": b"null",
    "an object that does not end": b'{"cniVersion": "1.0.0"',
    "two objects": b'{"cniVersion": "1.0.0"}{"cniVersion": "1.0.0"}',
    "a text that does not end": b'{"cniVersion": "1.0.0',
    "more brackets than were opened": b'{"cniVersion": "1.0.0"}}',
    "zeros": bytes(64),
    "a path with a quote": b'{"cniVersion": "1.0.0", "socket": "/run/\\"x"}',
    "a path with a line's end": b'{"cniVersion": "1.0.0", "deletions": "/run/\nx"}',
    "a path that no socket has": b'{"cniVersion": "1.0.0", "socket": "/%s"}' % (b"x" * 200),
}
"""Texts on stdin that never reach an agent."""

CONFIGURATIONS: dict[str, tuple[Mapping[str, Any], int, str]] = {
    "a version of tomorrow": ({"cniVersion": "9.0.0"}, VERSION, "9.0.0"),
    "a version of yesterday": ({"cniVersion": "0.2.0"}, VERSION, "0.2.0"),
    "an empty version": ({"cniVersion": ""}, VERSION, "cniVersion"),
    "a version that is a number": ({"cniVersion": 1}, CONFIG, "cniVersion"),
    "no name": ({"name": ""}, CONFIG, "name"),
    "a name with a slash": ({"name": "a/b"}, CONFIG, "a/b"),
    "a name that is a list": ({"name": ["cilia"]}, CONFIG, "name"),
    "addresses of another plugin": ({"ipam": {"type": "host-local"}}, FIELD, "host-local"),
    "labels that are a list": ({"labels": ["app=web"]}, CONFIG, "labels"),
    "a label that is a number": ({"labels": {"app": 7}}, CONFIG, "labels"),
    "a label of the platform's": ({"labels": {"io.cilium.k8s.policy.cluster": "x"}}, CONFIG, "key is reserved"),
    "a label with a semicolon": ({"labels": {"app": "a;b"}}, CONFIG, "';'"),
    "a label that is too long": ({"labels": {"app": LONG}}, CONFIG, "1,024"),
    "too many labels": ({"labels": {f"a{number}": "" for number in range(300)}}, CONFIG, "256"),
    "a namespace that is none": ({"namespace": "Shop_"}, ENVIRONMENT, "Shop_"),
    "conventional labels without values": ({"args": {"cni": {"labels": [{"key": "a"}]}}}, CONFIG, "value"),
    "a label with two values": (
        {"labels": {"app": "web"}, "args": {"cni": {"labels": [{"key": "app", "value": "db"}]}}},
        CONFIG,
        "app=db",
    ),
    "an annotation for the platform": (
        {"runtimeConfig": {"io.kubernetes.cri.pod-annotations": {"cilia.io/labels": "io.cilium.k8s.x=y"}}},
        CONFIG,
        "key is reserved",
    ),
    "an address that is none": ({"runtimeConfig": {"ips": ["10.0.0.700/24"]}}, CONFIG, "10.0.0.700"),
    "a fixed MAC address": ({"runtimeConfig": {"mac": "02:00:00:00:00:01"}}, FIELD, "02:00:00:00:00:01"),
    "a rate that no packet fits": ({"bandwidth": {"egressRate": 7}}, CONFIG, "8,000"),
    "a rate that is negative": ({"runtimeConfig": {"bandwidth": {"ingressRate": -1}}}, CONFIG, "-1"),
    "a rate of another name": ({"bandwidth": {"rate": 1_000_000}}, CONFIG, "bandwidth.rate"),
    "a former result that is a text": ({"prevResult": "nothing"}, CONFIG, "prevResult"),
}
"""Members of a configuration -> code, and what the message names."""

VARIABLES: dict[str, tuple[Mapping[str, str], int, str]] = {
    "no command": ({"CNI_COMMAND": ""}, ENVIRONMENT, "CNI_COMMAND"),
    "an unknown command": ({"CNI_COMMAND": "PING"}, ENVIRONMENT, "PING"),
    "a command in small letters": ({"CNI_COMMAND": "add"}, ENVIRONMENT, "add"),
    "no container": ({"CNI_CONTAINERID": ""}, ENVIRONMENT, "CNI_CONTAINERID"),
    "a container with a slash": ({"CNI_CONTAINERID": "../../etc"}, ENVIRONMENT, "../../etc"),
    "a container that is no text": ({"CNI_CONTAINERID": "a\nb"}, ENVIRONMENT, "CNI_CONTAINERID"),
    "no device": ({"CNI_IFNAME": ""}, ENVIRONMENT, "CNI_IFNAME"),
    "the loopback device": ({"CNI_IFNAME": "lo"}, ENVIRONMENT, "lo"),
    "a device whose name is too long": ({"CNI_IFNAME": "a-name-of-16-let"}, ENVIRONMENT, "a-name-of-16-let"),
    "a device with a colon": ({"CNI_IFNAME": "eth0:1"}, ENVIRONMENT, "eth0:1"),
    "no network namespace": ({"CNI_NETNS": ""}, ENVIRONMENT, "CNI_NETNS"),
    "a network namespace that is not there": ({"CNI_NETNS": "/run/netns/nowhere"}, ENVIRONMENT, "nowhere"),
    "a network namespace that is none": ({"CNI_NETNS": "/etc/passwd"}, ENVIRONMENT, "/etc/passwd"),
    "a namespace of another kind": ({"CNI_NETNS": "/proc/self/ns/mnt"}, ENVIRONMENT, "/proc/self/ns/mnt"),
    "arguments that are no pairs": ({"CNI_ARGS": "shop"}, ENVIRONMENT, "shop"),
    "an argument without a key": ({"CNI_ARGS": "=web"}, ENVIRONMENT, "=web"),
    "a namespace with a dot": ({"CNI_ARGS": "K8S_POD_NAMESPACE=a.b"}, ENVIRONMENT, "a.b"),
    "two addresses of a family": ({"CNI_ARGS": "IP=10.0.0.7,10.0.0.8"}, CONFIG, "10.0.0.8"),
    "a label of the platform's": ({"CNI_ARGS": "LABEL.io.kubernetes.pod.namespace=x"}, CONFIG, "key is reserved"),
}
"""Variables -> code, and what the message names."""


def refusal(status: int, output: bytes, version: str = "1.0.0") -> tuple[int, str]:
    """Return the code and the words of an error that is as the specification has it."""
    document = json.loads(output)
    assert status != 0
    assert document.keys() == {"cniVersion", "code", "msg", "details"}
    assert document["cniVersion"] in (version, "1.1.0")
    assert document["msg"]
    return document["code"], f"{document['msg']} {document['details']}"


@pytest.mark.parametrize("command", ["ADD", "DEL", "CHECK", "STATUS", "GC"])
def test_undecodable_cni_config_is_rejected_with_or_without_agent(
    plugin: Plugin, new_netns: Callable[[], str], command: str
) -> None:
    environment = plugin.environment(command, "odd", new_netns())
    codes = {name: refusal(*plugin.call_plainly(environment, text))[0] for name, text in TEXTS.items()}
    assert codes == dict.fromkeys(TEXTS, DECODING)


def test_invalid_cni_input_is_rejected_and_leaves_no_state(
    cluster: LocalCluster, plugin: Plugin, new_netns: Callable[[], str]
) -> None:
    before, netns, wrong = holdings(cluster, NODE), new_netns(), list[object]()
    answers = {
        name: plugin.call("ADD", "odd", netns, configuration=given) for name, (given, _, _) in CONFIGURATIONS.items()
    }
    answers |= {
        f"{name} (variable)": plugin.call("ADD", "odd", netns, environment=given)
        for name, (given, _, _) in VARIABLES.items()
    }
    expected = [said[1:] for said in (*CONFIGURATIONS.values(), *VARIABLES.values())]
    for (name, answer), (code, named) in zip(answers.items(), expected, strict=True):
        told, said = refusal(*answer)
        if told != code or named not in said:
            wrong.append((name, told, said, code, named))
    assert wrong == []
    assert holdings(cluster, NODE) == before


def test_agent_rejects_malformed_cni_config_field_that_cni_plugin_does_not_parse(
    plugin: Plugin, new_netns: Callable[[], str]
) -> None:
    given = json.dumps(plugin.configuration).encode()
    broken = given.replace(b'"cniVersion"', b'"mtu": 08, "cniVersion"')
    assert refusal(*plugin.call_plainly(plugin.environment("ADD", "odd", new_netns()), broken))[0] == DECODING


def test_oversized_cni_config_is_rejected(plugin: Plugin) -> None:
    status, output = plugin.call("ADD", "odd", "odd", configuration={"labels": {"app": "x" * (2 << 20)}})
    assert refusal(status, output)[0] == 5


def test_cni_add_rejects_host_network_namespace(cluster: LocalCluster, plugin: Plugin) -> None:
    node = cluster.layout.namespace(NODE)
    code, said = refusal(*plugin.call("ADD", "host", node, environment={"CNI_IFNAME": "eth7"}))
    assert (code, "this network namespace belongs to a node" in said) == (ENVIRONMENT, True)


def test_cni_add_reports_conflict_with_existing_interface(plugin: Plugin, new_netns: Callable[[], str]) -> None:
    netns = new_netns()
    assert plugin.call("ADD", "first", netns).status == 0
    code, said = refusal(*plugin.call("ADD", "second", netns))
    assert (code, "eth0" in said) == (CONFLICT, True)
    plugin.call("DEL", "first", netns)


def test_cni_check_rejects_missing_prev_result_or_unknown_container(
    plugin: Plugin, new_netns: Callable[[], str]
) -> None:
    netns = new_netns()
    assert refusal(*plugin.call("CHECK", "none", netns))[0] == UNKNOWN
    assert plugin.call("ADD", "one", netns).status == 0
    assert refusal(*plugin.call("CHECK", "one", netns))[0] == CONFIG
    assert refusal(*plugin.call("GC", configuration={"cniVersion": "1.1.0"}))[0] == CONFIG
    plugin.call("DEL", "one", netns)
