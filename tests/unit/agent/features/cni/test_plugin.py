"""Tests the agent's handling of CNI commands, with injected failures."""

import asyncio
from pathlib import Path

import pytest

from cilia.contracts.ids import NodeName
from cilia.runtime.errors import Unavailable
from services.agent.base.errors import NodeDraining, PoolExhausted
from tests.fakes.clock import in_fake_time, settle
from tests.unit.agent.features.cni.calls import Runtime
from tests.unit.agent.loops import running


@in_fake_time
async def test_cni_add_merges_labels_from_network_config_args_annotation_and_namespace(
    tmp_path: Path,
) -> None:
    runtime = Runtime(tmp_path)
    told = await runtime.call(
        "ADD",
        arguments="IgnoreUnknown=1;K8S_POD_NAMESPACE=shop;K8S_POD_NAME=web-0;LABEL.tier=front",
        labels={"app": "web"},
        namespaceLabels={"team": "a"},
        args={"cni": {"labels": [{"key": "zone", "value": "b"}]}},
        runtimeConfig={"io.kubernetes.cri.pod-annotations": {"cilia.io/labels": "rank=1, plain"}},
    )
    assert told.status == 0
    (pod,) = runtime.pods().values()
    assert (pod.full_name, pod.attachment) == ("shop/web-0", "cilia/one/eth0")
    assert pod.labels == (
        "k8s:app=web",
        "k8s:io.cilium.k8s.namespace.labels.kubernetes.io/metadata.name=shop",
        "k8s:io.cilium.k8s.namespace.labels.team=a",
        "k8s:io.kubernetes.pod.namespace=shop",
        "k8s:plain",
        "k8s:rank=1",
        "k8s:tier=front",
        "k8s:zone=b",
    )


@in_fake_time
@pytest.mark.parametrize(
    ("given", "name"),
    [
        ("web-0.db", "web-0.db"),
        ("Vibrant_Keller", "vibrant-keller"),
        ("__", "container"),
        ("", "one"),
        ("é", "container"),
    ],
)
async def test_cni_add_takes_endpoint_name_from_runtime_pod_name_argument(
    tmp_path: Path, given: str, name: str
) -> None:
    runtime = Runtime(tmp_path)
    assert (await runtime.call("ADD", arguments=f"K8S_POD_NAME={given}")).status == 0
    (pod,) = runtime.pods().values()
    assert pod.full_name == f"default/{name}"


@in_fake_time
async def test_cni_result_appends_to_previous_plugin_result(tmp_path: Path) -> None:
    former = {
        "interfaces": [{"name": "lo", "mtu": 65536, "sandbox": "x"}],
        "ips": [{"address": "127.0.0.1/8", "interface": 0}],
        "routes": None,
        "dns": {"nameservers": ["10.0.0.1"]},
    }
    result = (await Runtime(tmp_path).call("ADD", prevResult=former)).document
    assert result["interfaces"][0] == former["interfaces"][0]  # type: ignore[index]
    assert [each["name"] for each in result["interfaces"]] == ["lo", "lxc1", "eth0"]
    assert [each["interface"] for each in result["ips"]] == [0, 2]
    assert (result["dns"], len(result["routes"])) == (former["dns"], 1)


@in_fake_time
async def test_cni_del_returns_after_disconnect_and_cleans_up_in_background(tmp_path: Path) -> None:
    runtime = Runtime(tmp_path)
    await runtime.call("ADD")
    (pod,) = runtime.pods().values()
    assert await runtime.call("DEL") == (0, {})
    kernel = runtime.node.kernel
    assert (kernel.table, kernel.ipcache, list(kernel.links)) == ({}, {}, ["lxc1"])
    assert runtime.node.renewed == list(pod.address_ints)  # flows that are known are decided anew
    assert runtime.node.pool.used == 1
    async with running(runtime.removals.run):
        await settle()
        assert runtime.node.is_clean()


@in_fake_time
async def test_cni_add_waits_for_removal_of_previous_containers_veth(tmp_path: Path) -> None:
    runtime = Runtime(tmp_path)
    await runtime.call("ADD", "old")
    await runtime.call("DEL", "old")
    assert list(runtime.node.kernel.links) == ["lxc1"]
    assert (await runtime.call("ADD", "new")).status == 0
    assert list(runtime.node.kernel.links) == ["lxc2"]


@in_fake_time
async def test_cni_del_waits_for_in_flight_add(tmp_path: Path) -> None:
    runtime = Runtime(tmp_path)
    runtime.node.kernel.slow = {"publish": 3}
    adding = asyncio.create_task(runtime.call("ADD"))
    await asyncio.sleep(1)
    assert await runtime.call("DEL") == (0, {})
    assert (await adding).status == 0
    assert runtime.pods() == {}


@in_fake_time
@pytest.mark.parametrize(
    ("error", "code"),
    [
        (Unavailable("identity", "no answer"), 11),
        (PoolExhausted(("10.1.0.0/28",), 13), 11),
        (ZeroDivisionError("a bug"), 999),
    ],
    ids=["a service is away", "no address is left", "a bug"],
)
async def test_failed_cni_add_error_code_indicates_retryability(tmp_path: Path, error: Exception, code: int) -> None:
    runtime = Runtime(tmp_path)
    runtime.node.kernel.fail = {"publish": error}
    told = await runtime.call("ADD")
    assert (told.status, told.document["code"], str(error) in told.document["msg"]) == (1, code, True)


@in_fake_time
@pytest.mark.parametrize("error", [Unavailable("identity", "the bus is away"), NodeDraining(NodeName("node1"))])
async def test_cni_add_reports_unavailable_control_plane_and_draining_node(tmp_path: Path, error: Exception) -> None:
    runtime = Runtime(tmp_path)
    runtime.node.kernel.fail = {"publish": error}
    assert str(error) in (await runtime.call("ADD")).document["msg"]


@in_fake_time
async def test_cni_check_reports_specific_mismatch(tmp_path: Path) -> None:
    runtime = Runtime(tmp_path)
    result = (await runtime.call("ADD")).document
    assert await runtime.call("CHECK", prevResult=result) == (0, {})
    runtime.broken = "it lacks 10.1.0.2"
    assert (await runtime.call("CHECK", prevResult=result)).document["code"] == 102
    assert "prevResult lacks 10.1.0.2" in (await runtime.call("CHECK", prevResult={})).document["msg"]


@in_fake_time
async def test_container_is_found_after_its_cni_network_was_renamed(tmp_path: Path) -> None:
    runtime = Runtime(tmp_path)
    await runtime.call("ADD")
    assert await runtime.call("DEL", name="renamed") == (0, {})
    assert runtime.pods() == {}


@in_fake_time
@pytest.mark.parametrize("key", ["cni.dev/valid-attachments", "cni.dev/attachments"])
async def test_cni_gc_keeps_only_listed_attachments(tmp_path: Path, key: str) -> None:
    runtime = Runtime(tmp_path)
    await runtime.call("ADD")
    assert await runtime.call("GC", **{key: [{"containerID": "one", "ifname": "eth0"}]}) == (0, {})
    assert (await runtime.call("GC")).document["code"] == 7
    assert list(runtime.pods()) == ["cilia/one/eth0"]
    assert await runtime.call("GC", **{key: None}) == (0, {})
    assert runtime.pods() == {}


@in_fake_time
@pytest.mark.parametrize(
    "members",
    [
        dict.fromkeys(("args", "bandwidth", "dns", "ipam", "labels", "namespaceLabels", "prevResult", "runtimeConfig")),
        {"args": {"cni": None}, "ipam": {"type": None}, "prevResult": dict.fromkeys(("dns", "interfaces", "ips"))},
        {"args": {"cni": dict.fromkeys(("ips", "labels", "mac"))}},
        {"runtimeConfig": dict.fromkeys(("bandwidth", "ips", "mac", "portMappings"))},
    ],
)
async def test_null_cni_config_field_counts_as_absent(tmp_path: Path, members: dict[str, object]) -> None:
    runtime = Runtime(tmp_path)
    told = await runtime.call("ADD", **members)
    assert (told.status, told.document["dns"]) == (0, {})
    assert await runtime.call("DEL", **members) == (0, {})
    assert runtime.pods() == {}


@in_fake_time
@pytest.mark.parametrize(
    ("members", "named"),
    [({"labels": {"app": None}}, "labels"), ({"args": {"cni": 7}}, "args.cni"), ({"prevResult": "x"}, "prevResult")],
)
async def test_null_label_or_invalid_cni_config_section_is_rejected(
    tmp_path: Path, members: dict[str, object], named: str
) -> None:
    error = (await Runtime(tmp_path).call("ADD", **members)).document
    assert (error["code"], named in error["details"]) == (7, True)
