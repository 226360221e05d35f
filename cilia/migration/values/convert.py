"""Converts Cilium's Helm values that have a counterpart in Cilia's chart, and explains the rest."""

import re
from collections.abc import Callable, Sequence
from functools import partial
from math import ceil
from typing import Final

from cilia.contracts.label_selectors import LabelSelector
from cilia.contracts.migration import Support
from cilia.manifests.documents import Field, Value
from cilia.migration.parsed import parse_valid
from cilia.migration.values.addresses import convert_addresses
from cilia.migration.values.conversion import Conversion
from cilia.migration.values.explain import explain
from cilia.migration.values.flow_export import convert_dynamic_export, convert_flow_export
from cilia.migration.values.gateways import convert_gateways
from cilia.migration.values.given import Installation
from cilia.migration.values.implied import (
    adopt_default_pool,
    adopt_masquerade_config,
    check_switches,
    convert_redirects,
    convert_secrets,
)
from cilia.migration.values.metrics import convert_flow_metrics, convert_metrics_tls
from cilia.migration.values.pods import convert_pods
from cilia.migration.values.readers import boolean, label_rules, matching, number, one_of, read_list
from cilia.model.allocation.node_ipam import MAX_NODE_ADDRESSES
from cilia.model.policy.language.parse import KINDS, parse_object

_PATH_READER: Final = matching(r"/.+", "an absolute path")
_CLUSTER_READER: Final = matching(r"[a-z0-9]([a-z0-9-]{0,30}[a-z0-9])?", "a DNS label of at most 32 characters")
_NAMESPACE_READER: Final = matching(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?", "a DNS label")
_DEVICE_READER: Final = matching(r"[\w.@-]{1,15}\+?", "device names, each with an optional final +")
_URL_READER: Final = matching(r"https://[^,\s]+", "https URLs")
_RATIO_READER: Final = matching(r"0(\.([0-4]\d*|50*))?", "0 to 0.5")
_ACCELERATION: Final = one_of("disabled", "native", "best-effort")
_KEY_MAPPING: Final[dict[str, tuple[str, Callable[[Value], object]]]] = {
    "MTU": ("agent.settings.mtu", number(576, 65535, or_zero=True)),
    "bgpControlPlane.enabled": ("bgp.enabled", boolean),
    "bpf.autoMount.enabled": ("agent.mountBpffs", boolean),
    "bpf.hostLegacyRouting": ("agent.settings.host_routing", lambda value: "stack" if boolean(value) else "auto"),
    "bpf.lbExternalClusterIP": ("agent.settings.balancer.external_cluster_ips", boolean),
    "bpf.mapDynamicSizeRatio": ("agent.settings.maps.memory_share", lambda value: float(_RATIO_READER(value))),
    "bpf.root": ("agent.paths.bpffs", _PATH_READER),
    "cluster.id": ("services.identity.settings.cluster_id", number(0, 255)),
    "clusterHealthPort": ("agent.settings.health.port", number(1, 65535)),
    "cni.binPath": ("agent.paths.cniPrograms", _PATH_READER),
    "cni.confPath": ("agent.paths.cniConfiguration", _PATH_READER),
    "envoy.httpNormalizePath": ("envoy.httpNormalizePath", boolean),
    "daemon.allowedConfigOverrides": ("nodeConfigs.allowedKeys", read_list),
    "daemon.blockedConfigOverrides": ("nodeConfigs.blockedKeys", read_list),
    "debug.enabled": ("settings.log.level", lambda value: "debug" if boolean(value) else "info"),
    "devices": ("agent.settings.uplinks", lambda value: [*map(_DEVICE_READER, read_list(value))]),
    "egressGateway.enabled": ("egressGateway.enabled", boolean),
    "endpointHealthChecking.enabled": ("agent.settings.health.endpoint", boolean),
    "endpointLockdownOnMapOverflow": ("endpointLockdownOnMapOverflow", boolean),
    "hostFirewall.enabled": ("hostFirewall.enabled", boolean),
    "hubble.dropEventEmitter.enabled": ("services.kubernetes.settings.flow_events", boolean),
    "labels": ("services.identity.settings.labels", label_rules),
    "loadBalancer.acceleration": ("agent.settings.balancer.xdp", lambda value: _ACCELERATION(value) != "disabled"),
    "operator.replicas": ("replicas", number(1, 100)),
    "policyCIDRMatchMode": ("policyCIDRMatchMode", lambda value: [*map(one_of("nodes"), read_list(value))]),
    "policyDenyResponse": ("policyDenyResponse", one_of("none", "icmp")),
    "prometheus.port": ("agent.port", number(1024, 65535)),
    "tunnelPort": ("agent.settings.vxlan_port", lambda value: number(0, 65535)(value) or 8472),
    "updateStrategy.rollingUpdate.maxUnavailable": (
        "agent.maxUnavailable",
        lambda value: value if re.fullmatch(r"[1-9][0-9]?%|100%", str(value)) else number(1, 100_000)(value),
    ),
}
"""Cilium's key -> Cilia's key, and the reader that converts the value."""
_FLAG: Final = re.compile(r"--([a-z][a-z0-9-]*)(?:[= ](.*))?", re.DOTALL)
_API_SERVER: Final = {"KUBERNETES_SERVICE_HOST": "k8sServiceHost", "KUBERNETES_SERVICE_PORT": "k8sServicePort"}
_OWN_FLAGS: Final = ("--config-dir=/tmp/cilium/config-map", "--debug=$(CILIUM_DEBUG)")
_OWN_VARIABLES: Final = ("CILIUM_K8S_NAMESPACE", "CILIUM_CLUSTERMESH_CONFIG", "CILIUM_DEBUG")
"""Cilium's chart always sets these."""
ENABLED_KEY: Final = "encryption.enabled"
_TYPES: Final = ("wireguard", "ipsec", "ztunnel")
_WIREGUARD: Final = (
    "WireGuard is always strict, needs UDP 51871 and 51872, and does not interoperate with Cilium's; "
    "cilium_wg0 holds UDP 51871 until 'cilia migrate cleanup' removes it"
)
_NODES_TEXT: Final = "control-plane nodes encrypt too; the TCP ports of NATS, etcd and the API servers are exempt"
KEYS: Final = tuple(f"operator.unmanagedPodWatcher.{name}" for name in ("restart", "intervalSeconds", "selector"))
CILIUM_SELECTOR: Final = "k8s-app=kube-dns"
MAX_SECONDS: Final = 86_400
DEFAULT_GRACE_SECONDS: Final = 60
MAX_GRACE_SECONDS: Final = 604_800
_UNITS: Final = {"h": 3600, "ms": 0.001, "m": 60, "s": 1}
_DURATION_PART: Final = r"(\d{1,9}(?:\.\d+)?)(h|ms|m|s)"


def convert(installation: Installation, objects: Sequence[Field] = (), pod_networks: Sequence[str] = ()) -> Conversion:
    """Return Cilia's values, and a finding for each of Cilium's."""
    to = Conversion(installation)
    adopt_arguments(to)
    adopt_masquerade_config(to, objects)
    to.write("cluster", to.read("cluster.name", _CLUSTER_READER, "default"), "cluster.name")  # policies may name it
    adopt_default_pool(to, objects)
    convert_addresses(to, pod_networks)
    convert_redirects(to, objects)
    convert_encryption(to)
    convert_unmanaged_pods(to)
    policies = [each for _, each in parse_valid(objects, KINDS, parse_object)]
    convert_secrets(to, policies)
    check_switches(to, objects, policies)
    for key, (target, reader) in _KEY_MAPPING.items():
        if (value := to.read(key, reader, None)) is not None:
            to.write(target, value, key)
    if to.read("bgpControlPlane.enabled", boolean, False):
        key = "bgpControlPlane.secretsNamespace.name"
        to.write("bgp.secretsNamespace", to.read(key, _NAMESPACE_READER, "kube-system"), key)
    for step in (
        _convert_routing,
        _convert_balancing,
        _convert_node_ipam,
        _convert_api_servers,
        partial(_convert_hubble, objects=objects),
        convert_dns,
        convert_gateways,
        convert_pods,
        convert_metrics_tls,
    ):
        step(to)
    for key in installation.given:
        if key not in to.findings:
            to.report(key, *explain(key, installation.given, (*_KEY_MAPPING, ENABLED_KEY)))
    return to


def _convert_routing(to: Conversion) -> None:
    tunnel = to.read("tunnel", one_of("disabled", "vxlan", "geneve"), "vxlan")  # before Cilium 1.14
    mode = to.read("routingMode", one_of("native", "tunnel"), "native" if tunnel == "disabled" else "tunnel")
    if tunnel == "geneve":
        to.report("tunnel", Support.DIFFERENT, "the tunnel is VXLAN, by default on UDP port 8472")
    to.write("agent.settings.routing", "native" if mode == "native" else "overlay", "routingMode", "tunnel")
    keys = ("autoDirectNodeRoutes", "directRoutingSkipUnreachable")
    is_direct, skips = (to.read(key, boolean, False) for key in keys)
    if mode == "native" and not is_direct:
        to.report(keys[0], Support.DIFFERENT, "nodes on the same link get direct routes; the others use the router")
    if mode == "native" and (skips or not is_direct):
        to.write("agent.settings.native_fallback", "routes", *keys)
    to.accept("it needs no setting in this routing mode", *keys)
    key = "loadBalancer.dsrDispatch"
    if to.read(key, one_of("opt", "geneve", "ipip"), "opt") != "opt":
        to.report(key, Support.DIFFERENT, "Services' traffic crosses nodes in VXLAN, so pods' MTU is 50 bytes lower")
        to.write("agent.settings.balancer.dispatch", "tunnel")
    elif mode == "native" and to.read("loadBalancer.mode", str, "snat") == "snat":
        detail = "SNAT to another node uses an IP option; if the network drops those, set balancer.dispatch: tunnel"
        to.report("loadBalancer.mode", Support.DIFFERENT, detail)
    to.accept("it is Cilia's default", key)


def _convert_balancing(to: Conversion) -> None:
    choices = one_of("true", "strict", "false", "disabled", "partial", "probe")
    replaces = to.read("kubeProxyReplacement", choices, "false") in ("true", "strict")
    if not replaces:
        to.report("kubeProxyReplacement", Support.DIFFERENT, "Cilia always balances Services; kube-proxy is not needed")
    to.accept("Cilia always replaces kube-proxy", "kubeProxyReplacement")
    keys = ("socketLB.enabled", "socketLB.hostNamespaceOnly")
    is_on, is_host_only = (to.read(key, boolean, False) for key in keys)
    to.write("agent.settings.balancer.sockets", "pods" if (is_on or replaces) and not is_host_only else "node", *keys)
    for key, known in (
        ("loadBalancer.mode", ("snat", "dsr", "hybrid")),
        ("loadBalancer.algorithm", ("random", "maglev")),
    ):
        if value := to.read(key, one_of(*known), ""):
            to.write(key, value, key)


def _convert_node_ipam(to: Conversion) -> None:
    switch, key = "nodeIPAM.enabled", "defaultLBServiceIPAM"
    if is_on := to.read(switch, boolean, False):
        to.report(switch, Support.DIFFERENT, f"a Service gets the addresses of at most {MAX_NODE_ADDRESSES} nodes")
        to.write(switch, True)
    default = to.read(key, one_of("lbipam", "nodeipam", "none"), "lbipam")
    if default == "nodeipam" and is_on:
        to.write(key, default, key)
    elif default != "lbipam":
        to.report(key, Support.UNSUPPORTED, "Services without a class use the pools")
    to.accept("it is Cilia's default", switch, key)


def _convert_api_servers(to: Conversion) -> None:
    keys = ("k8s.apiServerURLs", "k8sServiceHost", "k8sServicePort")
    urls = to.read(keys[0], lambda value: [*map(_URL_READER, read_list(value))], list[str]())
    host = to.read(keys[1], matching(r"[\w.:-]+", "a host name or an address"), "auto")
    port = to.read(keys[2], number(1, 65535), 443)
    if not urls and host != "auto":
        urls = [f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}"]
    if urls:
        to.write("apiServers", urls, *keys)
    to.accept("'cilia install' finds the API servers", *keys)


def _convert_hubble(to: Conversion, objects: Sequence[Field]) -> None:
    is_on = to.read("hubble.enabled", boolean, True)
    for key, detail in (
        ("hubble.relay.enabled", "hubble-relay moves to Cilia's namespace, and its clients need a certificate"),
        ("hubble.ui.enabled", "Hubble UI is not installed; 'cilia ui' opens Cilia's service map"),
    ):
        if is_on and to.read(key, boolean, False):
            to.report(key, Support.DIFFERENT, detail)
            to.write("services.hubble.enabled", True)
        to.accept("it is off", key)
    if is_on:
        convert_flow_metrics(to)
        convert_flow_export(to)
        convert_dynamic_export(to, objects)
    to.accept("it is off", "hubble.metrics.enabled", "hubble.export.static.enabled")


def adopt_arguments(to: Conversion) -> None:
    """Add each variable and argument to the installation's values, in rising precedence."""
    for name, reader in (("extraEnv", _read_variables), ("extraArgs", _read_flags)):
        for key in (f"operator.{name}", name):
            for flag, value in to.read(key, reader, dict[str, str]()).items():
                to.installation.set_flag(flag, value, to.installation.given[key].source)
            to.accept("each of Cilium's options in it has its own finding", key)


def _read_flags(value: Value) -> dict[str, str]:
    flags, waiting = dict[str, str](), ""
    for word in (each for each in read_list(value, r"\s+") if each not in _OWN_FLAGS):
        if found := _FLAG.fullmatch(word):
            if found[1] in flags:
                raise ValueError(f"--{found[1]} is given twice; join its values")
            flags[found[1]], waiting = ("true", found[1]) if found[2] is None else (found[2], "")
        elif waiting and word not in ("true", "false"):  # a boolean flag takes no separate value
            flags[waiting], waiting = word, ""
        else:
            raise ValueError("must be flags such as --name=value")
    return flags


def _read_variables(value: Value) -> dict[str, str]:
    flags = {}
    for each in value if isinstance(value, list) else [None]:
        if not isinstance(each, dict):
            raise ValueError("must be a list of variables")
        name = str(each.get("name"))
        if name in _API_SERVER and "value" in each:
            flags[_API_SERVER[name]] = str(each["value"])
        elif name.startswith("CILIUM_") and name not in _OWN_VARIABLES:
            if "valueFrom" in each:
                raise ValueError(f"{name} takes its value from another object")
            flags[name.removeprefix("CILIUM_").lower().replace("_", "-")] = str(each.get("value", ""))
    return flags


# Converts Cilium's Helm values for encryption. An encrypted cluster stays encrypted.


def convert_encryption(to: Conversion) -> None:
    """Convert the switch, from Helm values or from ``cilium-config``, and node encryption."""
    switches = {f"enable-{kind}": kind for kind in _TYPES}
    enabled = {key: kind for key, kind in switches.items() if to.read(key, boolean, False)}
    if to.read(ENABLED_KEY, boolean, False):
        enabled[ENABLED_KEY] = to.read("encryption.type", one_of(*_TYPES), "ipsec")  # Cilium's default
    for key, kind in enabled.items():
        if kind == "wireguard":
            to.report(key, Support.DIFFERENT, _WIREGUARD)
        else:
            to.report(key, Support.UNSUPPORTED, f"Cilia has no {kind}, so the values enable WireGuard. {_WIREGUARD}")
    to.accept("it is false", ENABLED_KEY, *switches)
    key = "encryption.nodeEncryption"
    if not enabled:
        given = to.installation.given
        options = (each for each in given if each.startswith(("encryption.strictMode.", "encryption.wireguard.")))
        to.accept("it has no effect, because encryption is off", key, *options)
        return
    to.write(ENABLED_KEY, True)
    if to.read(key, boolean, False):
        to.report(key, Support.DIFFERENT, _NODES_TEXT)
        to.write(key, True)
    to.accept("it is false", key)


def convert_unmanaged_pods(to: Conversion) -> None:
    """Turn on the restart only if the installation names an option, and all options are valid."""
    restart, interval, selector = KEYS
    given = to.installation.given
    is_on, seconds = to.read(restart, boolean, True), to.read(interval, _read_interval, 15)
    selects_all = selector in given and given[selector].value == ""
    labels = to.read(selector, _read_selector, "" if selects_all else CILIUM_SELECTOR)
    if is_on and seconds and given.keys() & KEYS and not to.findings.keys() & KEYS:
        to.write("unmanagedPods", {"restart": True, "selector": labels, "intervalSeconds": seconds}, *KEYS)
    to.accept("no pod is restarted", *KEYS)


def _read_interval(value: Value) -> int:
    return min(read_seconds(f"{value}s" if str(value).isdecimal() else value), MAX_SECONDS)


def _read_selector(value: Value) -> str:
    LabelSelector.parse(str(value))
    return str(value)


# Converts the options of Cilium's DNS proxy to the agent's settings ``dns.*``.


def convert_dns(to: Conversion) -> None:
    """Convert the response to denied queries, and the options that extend an address's lifetime."""
    key = "dnsProxy.dnsRejectResponseCode"
    if code := to.read(key, one_of("refused", "nameerror"), ""):
        to.write("agent.settings.dns.denial", "refused" if code == "refused" else "nxdomain", key)
    readers = {"dnsProxy.minTtl": number(0, 1 << 31), "dnsProxy.idleConnectionGracePeriod": read_seconds}
    given = {key: to.read(key, reader, 0) for key, reader in readers.items()}
    grace = min(max(DEFAULT_GRACE_SECONDS, *given.values()), MAX_GRACE_SECONDS)
    if grace != DEFAULT_GRACE_SECONDS:
        to.write("agent.settings.dns.grace_seconds", grace)
    detail = f"an address allows new connections for its TTL plus dns.grace_seconds ({grace}), and while it is in use"
    for key in filter(given.get, given):
        to.report(key, Support.DIFFERENT, detail)
    to.accept(detail, *given)


def read_seconds(value: Value) -> int:
    """Return a Go duration in whole seconds, rounded up."""
    text = matching(rf"0|({_DURATION_PART})+", "a duration, such as 1m30s")(value)
    return ceil(sum(float(amount) * _UNITS[unit] for amount, unit in re.findall(_DURATION_PART, text)))
