"""Tests that the Helm chart's objects are valid for the API server and for the programs
they start.
"""

import json
from importlib import import_module
from pathlib import Path

import pytest
import yaml

from cilia import __version__
from cilia.cli.commands.kubernetes.release import chart
from cilia.contracts.principals import ELECTED
from cilia.runtime.configuration.config import load, settings_of
from laboratory.errors import CommandFailed
from laboratory.kubernetes.apiserver import ApiServer
from services.agent.base.config import Config
from services.agent.features.dns.settings import DnsConfig
from services.policy.config import Config as PolicyConfig
from tests.kubernetes.installation.chart import Json, containers, environment, helm, render, usual_values, values

EVERYTHING = values(
    images={"cilia": "example.com:5000/cilia", "etcd": "etcd@sha256:00", "pullSecrets": ["registry"]},
    ipam={"mode": "kubernetes", "ipv6": "fd00:244::/48/64"},
    serviceNetworks=["10.96.0.0/16", "fd00:96::/112"],
    etcd={"quotaBytes": 8 << 30},
    hubbleExport={"enabled": True},
    nodeIPAM={"enabled": True},
    defaultLBServiceIPAM="nodeipam",
    prometheus={"tls": {"enabled": True, "mtls": {"enabled": True, "name": "scrapers"}}},
    policySecrets=["default/a", "kube-public/*"],
    settings={"log.level": "debug"},
    agent={
        "maxUnavailable": "10%",
        "mountBpffs": False,
        "settings": {"routing": "native", "maps_conntrack": 2_000_000, "uplinks": ["a", "b"], "masquerade": False},
    },
    services={
        "hubble": {"enabled": True},
        "mesh": {"enabled": True},
        "identity": {"settings": {"cluster_id": 3}},
        "kubernetes": {"settings": {"exports": True, "retaint": True}},
    },
)
VARIANTS = {"usual": usual_values(), "separate": values(), "everything": EVERYTHING, "cleanup": values(cleanup=True)}
VARIANTS["single process"] = EVERYTHING | {"singleProcess": {"enabled": True}}
PROGRAMS = {
    **{f"{name}/{name}": f"services.{name}.__main__" for name in (*ELECTED, "hubble", "agent")},
    "proxy/dns": "services.dns.__main__",
    "proxy/proxy": "services.proxy.__main__",
    "server/manager": "services.kubernetes.manager.__main__",
    "cleanup/teardown": "services.agent.programs.teardown",
}
AGENTS = ["BPF", "DAC_OVERRIDE", "NET_ADMIN", "NET_BIND_SERVICE", "NET_RAW", "PERFMON", "SYS_ADMIN"]


@pytest.mark.parametrize("given", VARIANTS.values(), ids=VARIANTS)
def test_chart_passes_helm_lint_and_strict_api_validation(apiserver: ApiServer, given: Json) -> None:
    """The rendered chart passes strict validation, which rejects unknown and duplicate fields."""
    assert "WARN" not in helm(apiserver, given, "lint", "--strict")
    text = helm(apiserver, given, "template", "cilia")
    check = ("kubectl", "create", "--dry-run=server", "--validate=strict", "--warnings-as-errors", "--filename=-")
    apiserver.run(*check, text=text)
    with pytest.raises(CommandFailed, match="unknown field"):
        apiserver.run(*check, text=text.replace("hostNetwork", "hostNetwrk"))


@pytest.mark.parametrize("given", VARIANTS.values(), ids=VARIANTS)
def test_each_component_accepts_all_its_helm_chart_settings(apiserver: ApiServer, given: Json) -> None:
    started = [(name, each) for name, _, each in containers(render(apiserver, given)) if name in PROGRAMS]
    assert started
    for name, container in started:
        config, variables = import_module(PROGRAMS[name]).Config, environment(container, "a.example", "192.0.2.1")
        load(config, (), variables)
        known = {setting.variable for setting in settings_of(config)}
        assert {each for each in variables if each.startswith("CILIA_")} <= known, name


def test_daemon_set_that_surges_waits_for_probes_instead_of_a_timer(apiserver: ApiServer) -> None:
    """The DaemonSet controller keeps one timer per DaemonSet, and repeats none during a surge."""
    specs = [each["spec"] for each in render(apiserver, values()).values() if each["kind"] == "DaemonSet"]
    (surging,) = (each for each in specs if each["updateStrategy"].get("rollingUpdate", {}).get("maxSurge"))
    assert not surging.get("minReadySeconds")
    assert all(each["startupProbe"]["initialDelaySeconds"] for each in surging["template"]["spec"]["containers"])


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ({}, DnsConfig(start_process=False)),
        (None, DnsConfig(start_process=False)),
        (
            {"graceSeconds": 0, "podAddresses": 786432, "visibility": False, "proxy": {"enabled": False}},
            DnsConfig(grace_seconds=0, pod_addresses=786432, visibility=False, start_process=True),
        ),
    ],
)
def test_dns_helm_values_reach_the_agent(apiserver: ApiServer, given: Json | None, expected: DnsConfig) -> None:
    objects = render(apiserver, values(dns=given))
    agent = next(each for name, _, each in containers(objects) if name == "agent/agent")
    assert load(Config, (), environment(agent, "a.example", "192.0.2.1")).dns == expected
    assert ("proxy/dns" in [name for name, _, _ in containers(objects)]) != expected.start_process


def test_host_firewall_helm_values_reach_the_agent_and_the_policy_component(apiserver: ApiServer) -> None:
    given = {"enabled": True, "confirmation": "manual", "sshPorts": [2222], "servers": ["ntp.example:123"]}
    objects = render(apiserver, values(hostFirewall=given, envoy={"httpNormalizePath": False}))
    found = {name: each for name, _, each in containers(objects)}
    agent = load(Config, (), environment(found["agent/agent"], "a.example", "192.0.2.1"))
    assert (agent.host_firewall, agent.host_ssh_ports, agent.host_servers[-1]) == (True, (2222,), "ntp.example:123")
    assert {4222, 4225, 4379} < set(agent.host_server_ports)
    policy = load(PolicyConfig, (), environment(found["policy/policy"], "a.example", "192.0.2.1"))
    assert (policy.host_firewall, policy.host_confirmation, policy.http_normalize_path) == (True, "manual", False)


def test_egress_gateway_helm_value_reaches_the_agent_and_the_loadbalancer(apiserver: ApiServer) -> None:
    objects = render(apiserver, values(egressGateway={"enabled": True}))
    told = {name for name, _, each in containers(objects) if "CILIA_EGRESS_GATEWAY" in str(each.get("env"))}
    assert {"agent/agent", "loadbalancer/loadbalancer"} <= told


def test_agent_with_a_host_firewall_learns_the_kubelets_api_server(apiserver: ApiServer) -> None:
    objects = render(apiserver, values(hostFirewall={"enabled": True}, apiServers=[]))
    pod = objects["DaemonSet/cilia-agent"]["spec"]["template"]["spec"]
    agent = pod["containers"][0]
    for listed in (pod["initContainers"], pod["volumes"], agent["volumeMounts"]):
        assert "api-server" in [each["name"] for each in listed]
    assert "</api-server/urls" in agent["command"][-1]


def test_http_path_normalisation_helm_value_reaches_only_policy_component(apiserver: ApiServer) -> None:
    objects = render(apiserver, values(envoy={"httpNormalizePath": False}))
    told = [name for name, _, each in containers(objects) if "HTTP_NORMALIZE_PATH" in str(each.get("env"))]
    assert told == ["policy/policy"]


@pytest.mark.parametrize(("given", "is_on"), [({}, True), (None, True), ({"enabled": False}, False)])
def test_helm_chart_points_agent_to_envoy_only_if_envoy_daemonset_is_enabled(
    apiserver: ApiServer, given: Json | None, is_on: bool
) -> None:
    objects = render(apiserver, values(envoy=given))
    agent = next(each for name, _, each in containers(objects) if name == "agent/agent")
    proxy = load(Config, (), environment(agent, "a.example", "192.0.2.1")).proxy
    assert ("DaemonSet/cilia-proxy" in objects, proxy.envoy == "envoy", proxy.start_process) == (is_on, is_on, False)


@pytest.mark.parametrize(
    ("path", "mounted"), [("/var/log/flows/a.log", ["/var/log/flows"]), ("/run/cilia/a.log", []), ("stdout", [])]
)
def test_helm_chart_configures_hubble_export_filters_and_volume_mount(
    apiserver: ApiServer, path: str, mounted: list[str]
) -> None:
    given = {"enabled": True, "filePath": path, "denyList": ['{"reply":[true]}', {"verdict": ["AUDIT", "ERROR"]}]}
    objects = render(apiserver, values(hubbleExport=given))
    _, pod, agent = next(each for each in containers(objects) if each[0] == "agent/agent")
    export = load(Config, (), environment(agent, "a.example", "192.0.2.1")).hubble_export
    assert (export.file_path, export.denylist) == (path, '{"reply":[true]},{"verdict":["AUDIT","ERROR"]}')
    assert [each["hostPath"]["path"] for each in pod["volumes"] if each["name"] == "export"] == mounted
    assert [each["mountPath"] for each in agent["volumeMounts"] if each["name"] == "export"] == mounted


def test_helm_chart_components_start_without_pod_network_or_services(apiserver: ApiServer) -> None:
    """Components start without Services, DNS or pod addresses, and find the servers in a file."""
    objects = render(apiserver, values(apiServers=["https://192.0.2.8:6443", "https://192.0.2.9:6443"]))
    assert not [name for name in objects if name.startswith("Service/")]
    assert all(pod["hostNetwork"] for _, pod, _ in containers(objects))
    found = environment(next(each for name, _, each in containers(objects) if name == "kubernetes/kubernetes"), "", "")
    assert found["CILIA_API_SERVERS"] == "https://192.0.2.8:6443,https://192.0.2.9:6443"
    assert found["CILIA_NATS_SERVERS_FILE"] == found["CILIA_ETCD_SERVERS_FILE"] == "/servers/servers.json"


@pytest.mark.parametrize("given", VARIANTS.values(), ids=VARIANTS)
def test_helm_chart_resource_quota_covers_every_pod_priority_class(apiserver: ApiServer, given: Json) -> None:
    """GKE refuses critical pods outside kube-system without such a quota."""
    objects = render(apiserver, given)
    (scope,) = objects["ResourceQuota/cilia-critical-pods"]["spec"]["scopeSelector"]["matchExpressions"]
    assert (scope["scopeName"], scope["operator"]) == ("PriorityClass", "In")
    assert {pod["priorityClassName"] for _, pod, _ in containers(objects)} <= set(scope["values"])


@pytest.mark.parametrize(("settings", "tls"), [({}, "/tls"), ({"api_tls": ""}, None)])
def test_helm_chart_enables_hubble_api_tls_unless_tls_setting_is_empty(
    apiserver: ApiServer, settings: Json, tls: str | None
) -> None:
    objects = render(apiserver, values(services={"hubble": {"enabled": True, "settings": settings}}))
    hubble = next(each for name, _, each in containers(objects) if name == "hubble/hubble")
    assert environment(hubble, "", "").get("CILIA_API_TLS") == tls


def test_helm_chart_containers_have_only_expected_privileges(apiserver: ApiServer) -> None:
    objects = render(apiserver, values(services={"hubble": {"enabled": True}}))
    privileges = {}
    for name, pod, container in containers(objects):
        context = pod["securityContext"] | container["securityContext"]
        assert context["readOnlyRootFilesystem"]
        if context.get("privileged"):
            privileges[name] = ["all"]
            continue
        assert (context["capabilities"]["drop"], context["allowPrivilegeEscalation"]) == (["ALL"], False)
        if context["runAsUser"] == 0 or context["capabilities"]["add"]:
            privileges[name] = context["capabilities"]["add"]
    assert privileges == {
        "agent/bpffs": ["all"],
        "agent/cni": ["DAC_OVERRIDE"],
        "agent/agent": AGENTS,
        "proxy/dns": ["BPF", "NET_ADMIN", "NET_BIND_SERVICE", "NET_RAW", "SYS_ADMIN"],
        "server/directory": ["CHOWN"],
        "proxy/proxy": ["BPF", "KILL", "NET_ADMIN", "NET_RAW", "SETGID", "SETUID", "SYS_ADMIN", "SYS_PTRACE"],
    }


def test_worker_nodes_get_no_private_key_or_api_server_token(apiserver: ApiServer) -> None:
    objects = render(apiserver, values(nodeSelector={"keys": "here"}))
    for name, pod, _ in containers(objects):
        if name.startswith("agent/"):
            volumes = {each["name"]: each for each in pod["volumes"] if "hostPath" not in each}
            assert volumes.keys() == {"enrolment", "servers"}
            token, trust = volumes["enrolment"]["projected"]["sources"]
            assert (token["serviceAccountToken"]["audience"], trust) == (
                "cilia-issuer",
                {"secret": {"name": "cilia-trust"}},
            )
        elif name.startswith("proxy/"):
            paths = [each["hostPath"]["path"] for each in pod["volumes"]]
            assert paths == ["/var/lib/cilia/proxy", "/sys/fs/bpf", "/var/lib/cilia/dns"]
        else:
            assert pod["nodeSelector"]["keys"] == "here"
        assert pod.get("automountServiceAccountToken", True) == name.startswith("kubernetes/")
    assert "cilia-agent" not in json.dumps([each.get("subjects") for each in objects.values()])


def test_each_control_plane_component_has_two_replicas_and_disruption_budget(apiserver: ApiServer) -> None:
    assert "Deployment/cilia-mesh" not in render(apiserver, values())
    objects = render(apiserver, values(services={"mesh": {"enabled": True}}))
    for name in ELECTED:
        deployment, budget = (objects[f"{kind}/cilia-{name}"]["spec"] for kind in ("Deployment", "PodDisruptionBudget"))
        replicas = objects[f"Deployment/cilia-{name}"]["metadata"]["annotations"]["cilia.io/max-replicas"]
        assert (replicas, deployment["strategy"]["rollingUpdate"]["maxUnavailable"]) == ("2", 1)
        assert (budget["maxUnavailable"], budget["selector"]) == (1, deployment["selector"])
    ports = [port["containerPort"] for _, _, each in containers(objects) for port in each.get("ports", ())]
    assert len(ports) == len(set(ports))


@pytest.mark.parametrize(
    ("given", "said"),
    [
        (values(apiServers=["192.0.2.1:6443"]), "/apiServers/0"),
        (values(ipam={"ipv4": "10.0.0.0/8"}), "/ipam/ipv4"),
        (values(ipam={"ipv4": ""}), "both empty"),
        (values(dns={"denial": "drop"}), "/dns/denial"),
        (values(defaultLBServiceIPAM="nodeipam"), "needs nodeIPAM.enabled"),
        (values(replica=3), "'replica' not allowed"),
        (values(services={"polcy": {}}), "'polcy' not allowed"),
    ],
)
def test_invalid_helm_values_are_rejected_with_reason(apiserver: ApiServer, given: Json, said: str) -> None:
    with pytest.raises(CommandFailed, match=said):
        render(apiserver, given)


@pytest.mark.parametrize("folder", ["cni", "kernel/cni"], ids=["image of 0.4", "this image"])
def test_init_container_installs_the_cni_plugin_of_the_image(apiserver: ApiServer, tmp_path: Path, folder: str) -> None:
    for directory in (tmp_path / "cilia" / folder, tmp_path / "bin"):
        directory.mkdir(parents=True)
    for file in ("cilia/__init__.py", f"cilia/{folder}/cilia-cni.c", "bin/loopback"):
        (tmp_path / file).touch()
    (tmp_path / "cilia" / folder / "cilia-cni").write_text("plugin")
    command = next(each["command"] for name, _, each in containers(render(apiserver, values())) if name == "agent/cni")
    here = (word.replace("/opt/cni", str(tmp_path)) for word in command)
    apiserver.run("env", f"PYTHONPATH={tmp_path}", *here)
    assert (tmp_path / "bin/cilia-cni").read_text() == "plugin"


def test_helm_chart_version_equals_package_version() -> None:
    described = yaml.safe_load(Path(chart(), "Chart.yaml").read_text())
    assert described["version"] == described["appVersion"] == __version__
