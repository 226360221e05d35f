"""The values that place, label and monitor the chart's pods."""

import json

import pytest

from laboratory.errors import CommandFailed
from laboratory.kubernetes.apiserver import ApiServer
from tests.kubernetes.installation.chart import Json, containers, render, usual_values, values

DIGEST = "sha256:" + "a" * 64
CONTROL = ("server", "control-plane")
TERMS = {"nodeSelectorTerms": [{"matchExpressions": [{"key": "keys", "operator": "Exists"}]}]}
REQUIRED = {"requiredDuringSchedulingIgnoredDuringExecution": TERMS}


def workloads(objects: dict[str, Json]) -> dict[str, Json]:
    return {name.partition("/cilia-")[2]: each for name, each in objects.items() if "template" in each.get("spec", {})}


def templates(objects: dict[str, Json]) -> dict[str, Json]:
    return {name: each["spec"]["template"] for name, each in workloads(objects).items()}


def test_default_chart_has_eleven_pods_on_three_nodes_under_every_tool(apiserver: ApiServer) -> None:
    objects = render(apiserver, usual_values())
    assert objects == render(apiserver, usual_values(), "--is-upgrade")
    assert {each["metadata"]["labels"]["app.kubernetes.io/name"] for each in objects.values()} == {"cilia"}
    pods = {
        name: 3 if each["kind"] == "DaemonSet" else int(each["metadata"]["annotations"]["cilia.io/max-replicas"])
        for name, each in workloads(objects).items()
    }
    assert pods == {"agent": 3, "proxy": 3, "server": 3, "control-plane": 2}
    assert not any("replicas" in each["spec"] for each in workloads(objects).values())


def test_top_level_placement_values_apply_to_the_control_plane_only(apiserver: ApiServer) -> None:
    given = usual_values(
        nodeSelector={"pool": ""}, affinity={"nodeAffinity": REQUIRED}, tolerations=[{"operator": "Exists"}]
    )
    for name, template in templates(render(apiserver, given)).items():
        pod = template["spec"]
        assert ("pool" in pod["nodeSelector"], "affinity" in pod) == (name in CONTROL, name in CONTROL)
        if name in CONTROL:
            assert REQUIRED.items() < pod["affinity"]["nodeAffinity"].items()
            assert pod["tolerations"][0]["tolerationSeconds"] == 15
            assert template["metadata"]["annotations"]["cluster-autoscaler.kubernetes.io/safe-to-evict"] == "true"


def test_agent_placement_values_apply_to_node_pods_but_not_to_the_cleanup(apiserver: ApiServer) -> None:
    agent = {
        "nodeSelector": {"kubernetes.io/os": "linux", "cni": "cilia"},
        "affinity": {"nodeAffinity": REQUIRED},
        "tolerations": [{"key": "a", "operator": "Exists"}],
    }
    given = values(agent=agent, bgp={"enabled": True})
    variants = ({}, {"envoy": {"enabled": False}}, {"cleanup": True})
    found = {name: each for more in variants for name, each in templates(render(apiserver, given | more)).items()}
    for key, value in agent.items():
        assert {name for name in found if found[name]["spec"].get(key) == value} == {"agent", "bgp", "dns", "proxy"}


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        (usual_values(), ["proxy/dns"]),
        (usual_values(envoy={"enabled": False}), ["dns/dns"]),
        (usual_values(dns={"proxy": {"enabled": False}}), []),
    ],
)
def test_dns_proxy_shares_the_envoy_pod(apiserver: ApiServer, given: Json, expected: list[str]) -> None:
    assert [name for name, _, _ in containers(render(apiserver, given)) if name.endswith("/dns")] == expected


@pytest.mark.parametrize("is_single", [True, False])
def test_labels_volumes_digests_and_strategy_reach_their_pods(apiserver: ApiServer, is_single: bool) -> None:
    def extras(name: str) -> Json:
        return {
            "podLabels": {"team": name},
            "podAnnotations": {"note": f"{name}: {{{{ . }}}}\n"},
            "extraVolumes": [{"name": f"extra-{name}", "emptyDir": {}}],
            "extraVolumeMounts": [{"name": f"extra-{name}", "mountPath": "/extra"}],
        }

    manual = {"updateStrategy": {"type": "OnDelete"}}
    images = {"digests": dict.fromkeys(("cilia", "etcd", "nats"), DIGEST)}
    given = values(
        singleProcess={"enabled": is_single},
        agent=extras("agent") | manual,
        envoy=extras("proxy") | manual,
        images=images,
        **extras("all"),
    )
    objects = render(apiserver, given)
    whole = json.dumps({"apiVersion": "v1", "kind": "List", "items": list(objects.values())})
    apiserver.run("kubectl", "create", "--dry-run=server", "--filename=-", text=whole)
    assert all(each["image"].endswith(f"@{DIGEST}") for _, _, each in containers(objects))
    for name, template in templates(objects).items():
        expected = extras(name if name in ("agent", "proxy") else "all")
        assert expected["podLabels"].items() < template["metadata"]["labels"].items()
        assert expected["podAnnotations"].items() <= template["metadata"]["annotations"].items()
        is_mounted = expected["extraVolumeMounts"][0] in template["spec"]["containers"][0]["volumeMounts"]
        assert is_mounted == (name != "server")
        assert (manual.items() < workloads(objects)[name]["spec"].items()) == (name in ("agent", "proxy"))


@pytest.mark.parametrize("is_single", [True, False])
def test_service_monitor_scrapes_every_pod_with_a_metrics_port(apiserver: ApiServer, is_single: bool) -> None:
    objects = render(
        apiserver,
        values(
            singleProcess={"enabled": is_single}, prometheus={"serviceMonitor": {"enabled": True, "interval": "1m"}}
        ),
    )
    monitor = objects["ServiceMonitor/cilia"]["spec"]
    assert monitor["endpoints"] == [{"port": "metrics", "honorLabels": True, "interval": "1m"}]
    serving = {name.split("/")[0] for name, _, each in containers(objects) if "'metrics'" in str(each.get("ports"))}
    assert {name for name in objects if name.startswith("Service/")} == {f"Service/cilia-{name}" for name in serving}
    for name in serving:
        service = objects[f"Service/cilia-{name}"]
        assert monitor["selector"]["matchLabels"].items() <= service["metadata"]["labels"].items()
        assert service["spec"]["selector"] == templates(objects)[name]["metadata"]["labels"]


@pytest.mark.parametrize(
    ("given", "said"),
    [
        ({"podLabels": {"app.kubernetes.io/name": "x"}}, "app.kubernetes.io/name"),
        ({"nodeSelector": {"a": True}}, "/nodeSelector/a"),
        ({"images": {"digests": {"cilia": "abc"}}}, "/images/digests/cilia"),
        ({"images": {"cilia": f"a@{DIGEST}", "digests": {"cilia": DIGEST}}}, "already has a digest"),
        ({"agent": {"updateStrategy": {"rollingUpdate": {"maxSurge": 1}}}}, "'maxSurge' not allowed"),
    ],
)
def test_invalid_pod_values_are_rejected_by_name(apiserver: ApiServer, given: Json, said: str) -> None:
    with pytest.raises(CommandFailed, match=said):
        render(apiserver, usual_values(**given))
