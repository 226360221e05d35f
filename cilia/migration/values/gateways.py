"""Converts Cilium's values ``gatewayAPI`` and ``ingressController``."""

from collections.abc import Callable
from ipaddress import ip_address
from typing import Final

from cilia.contracts.migration import Support
from cilia.manifests.documents import Value
from cilia.migration.values.conversion import Conversion
from cilia.migration.values.pods import read_map
from cilia.migration.values.readers import boolean, matching, number, one_of, read_list

_NAME: Final = matching(r"[a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?", "a DNS name")
_TRAFFIC_POLICY: Final = matching("Cluster|Local", "Cluster or Local")
_SERVICE: Final = "ingressController.service"
_READERS: Final[dict[str, dict[str, Callable[[Value], object]]]] = {
    "gatewayAPI": {
        "enableProxyProtocol": boolean,
        "gatewayClass.create": one_of("auto", "true", "false"),
        "xffNumTrustedHops": number(0, 255),
    },
    "ingressController": {
        "default": boolean,
        "defaultSecretName": _NAME,
        "defaultSecretNamespace": _NAME,
        "enableProxyProtocol": boolean,
        "enforceHttps": boolean,
        "loadbalancerMode": one_of("dedicated", "shared"),
        "service.loadBalancerClass": matching(r"([a-z0-9.-]+/)?[\w.-]+", "a class such as io.cilium/node"),
        "service.name": _NAME,
        "service.type": matching("LoadBalancer|NodePort|ClusterIP", "LoadBalancer, NodePort or ClusterIP"),
        "xffNumTrustedHops": number(0, 255),
    },
}
"""The values that have the same name and meaning in Cilia's chart."""
_POLICY_TEXT: Final = "gateways are pods, and use Local so that they see the client's address, as Cilium's do"


def convert_gateways(to: Conversion) -> None:
    """Convert the two controllers' switches and options."""
    for parent, readers in _READERS.items():
        switch = f"{parent}.enabled"
        if to.read(switch, boolean, False):
            if to.read("clustermesh.useAPIServer", boolean, False):
                to.report(switch, Support.DIFFERENT, "in a mesh, the entity ingress matches only local gateways")
            to.write(switch, True, switch)
            to.accept("Cilium needs it for gateways; each CiliumEnvoyConfig has its own finding", "enable-envoy-config")
            for name, reader in readers.items():
                if (value := to.read(key := f"{parent}.{name}", reader, None)) is not None:
                    to.write(key, value, key)
        to.accept("it is false", switch)
    for key in ("gatewayAPI.externalTrafficPolicy", f"{_SERVICE}.externalTrafficPolicy"):
        if key.partition(".")[0] in to.values:
            if to.read(key, _TRAFFIC_POLICY, "Cluster") == "Cluster":
                to.report(key, Support.DIFFERENT, _POLICY_TEXT)
            to.accept("it is Cilia's default", key)
    if "ingressController" in to.values:
        _convert_ingress_service(to)


def _convert_ingress_service(to: Conversion) -> None:
    namespace = to.read("namespaceOverride", _NAME, to.installation.namespace)
    to.write(f"{_SERVICE}.namespace", namespace)  # pools and clients may name it
    own = to.values["ingressController"]
    if own["service"].get("type", "LoadBalancer") != "LoadBalancer":
        own["service"].pop("loadBalancerClass", None)  # Cilium's chart ignores it too
    if "defaultSecretName" in own:
        own.setdefault("defaultSecretNamespace", namespace)
    for table in ("labels", "annotations"):
        found = read_map(to, key := f"{_SERVICE}.{table}")
        sources = [f"{key}.{name}" for name in found]
        if table == "annotations" and (address := to.read(f"{_SERVICE}.loadBalancerIP", _read_address, "")):
            found["lbipam.cilium.io/ips"] = ",".join(
                dict.fromkeys((address, *read_list(found.get("lbipam.cilium.io/ips", ""))))
            )
            sources.append(f"{_SERVICE}.loadBalancerIP")
        if found:
            to.write(key, found, *sources)
    to.accept("Cilia copies the annotations of every load balancer", "ingressController.ingressLBAnnotationPrefixes")


def _read_address(value: Value) -> str:
    return str(ip_address(str(value)))
