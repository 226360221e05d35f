"""Converts a CNI request into a request to create an endpoint, and the created endpoint into a CNI
result.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from cilia.abi import defaults
from cilia.contracts.agent import CreateEndpoint, HostPort
from cilia.contracts.names import is_subdomain
from cilia.contracts.pod_names import MAX_ALIASES, select_dns_names
from cilia.model.dns.resolv_conf import ResolvConf
from services.agent.core.endpoint.store import Pod
from services.agent.features.cni.errors import CniError, Code
from services.agent.features.cni.request import Request, Result
from services.agent.features.workloads.pods import KubernetesPods

LABEL: Final = "LABEL."
"""Prefix of the keys in ``CNI_ARGS`` that are labels, such as ``LABEL.app=web``."""
LABELS: Final = "cilia.io/labels"
"""Annotation of a pod with its labels, such as ``app=web,tier=backend``."""
POD_ARGUMENTS: Final = ("K8S_POD_NAMESPACE", "K8S_POD_NAME", "K8S_POD_UID")
DEFAULT_ROUTES: Final = {4: "0.0.0.0/0", 6: "::/0"}


def endpoint_of(request: Request) -> CreateEndpoint:
    """Build the endpoint request for a container that is not a Kubernetes pod.

    Raises:
        CniError: The runtime requests an unsupported feature, or gives a label two values.
    """
    return replace(
        _base_request(request),
        labels=_labels(request),
        namespace_labels=request.network.namespace_labels,
        aliases=_aliases(request),
    )


def _aliases(request: Request) -> tuple[str, ...]:
    """Return the container's network aliases, without the short ID that podman adds."""
    given = request.network.runtime_config.aliases
    listed = (given.get(request.network.name) if isinstance(given, dict) else given) or ()
    return select_dns_names(each for each in listed if each != request.container[:12])[:MAX_ALIASES]


async def endpoint_of_pod(request: Request, pods: KubernetesPods) -> CreateEndpoint:
    """Build the endpoint request for a Kubernetes pod. Labels from the runtime are ignored.

    Raises:
        CniError: The request does not identify the pod, or uses an unsupported feature.
        Unavailable: The agent did not receive the pod from Kubernetes in time.
    """
    for key in POD_ARGUMENTS:
        if not request.arguments.get(key):
            raise CniError(Code.INVALID_ENVIRONMENT, f"CNI_ARGS lacks {key}: this node connects only Kubernetes pods")
    ports = tuple(map(_host_port, request.network.runtime_config.port_mappings or ()))
    return await pods.describe(replace(_base_request(request), uid=request.arguments["K8S_POD_UID"], host_ports=ports))


def _host_port(mapping: Mapping[str, int | str]) -> HostPort:
    match {"protocol": "tcp", "hostip": "", **{name.lower(): value for name, value in mapping.items()}}:
        case {"hostport": int(port), "containerport": int(target), "protocol": str(protocol), "hostip": str(address)}:
            return HostPort(port, target, protocol.upper(), address)
    raise CniError(Code.INVALID_CONFIGURATION, f"portMappings {mapping}: hostPort and containerPort must be integers")


def _base_request(request: Request) -> CreateEndpoint:
    """Build the endpoint request for a CNI request, without labels."""
    network, arguments = request.network, request.arguments
    _refuse_mac(request)
    rates = _bandwidth_limits(network.runtime_config.bandwidth or network.bandwidth)
    return CreateEndpoint(
        namespace=arguments.get("K8S_POD_NAMESPACE") or network.namespace,
        name=to_pod_name(arguments.get("K8S_POD_NAME", ""), request.container),
        netns=request.netns,
        interface=request.interface,
        attachment=request.attachment,
        addresses=_static_addresses(request),
        ingress_rate=rates["ingressrate"],
        egress_rate=rates["egressrate"],
    )


def to_pod_name(given: str, container: str) -> str:
    """Convert the runtime's name, or else the container ID, into a valid pod name."""
    if is_subdomain(given):
        return given
    return re.sub(r"[^a-z0-9]+", "-", (given or container).lower())[:63].strip("-") or "container"


def _labels(request: Request) -> dict[str, str]:
    """Return the network's labels merged with the container's own labels."""
    return join_labels(request.network.labels, _container_labels(request))


def join_labels(known: Mapping[str, str], given: Iterable[tuple[str, str]]) -> dict[str, str]:
    """Merge additional labels into a pod's labels.

    Raises:
        CniError: A label would have two different values.
    """
    labels = dict(known)
    for key, value in given:
        if labels.setdefault(key, value) != value:
            message = f"label {key}={value}: the pod already has {key}={labels[key]}"
            raise CniError(Code.INVALID_CONFIGURATION, message)
    return labels


def _container_labels(request: Request) -> Iterator[tuple[str, str]]:
    """Yield the container's own labels, from ``args.cni``, ``CNI_ARGS`` and its annotations."""
    for label in request.network.args.cni.labels:
        yield label.key, label.value
    for key, value in request.arguments.items():
        if key.startswith(LABEL):
            yield key.removeprefix(LABEL), value
    yield from annotated_labels(request.network.runtime_config.annotations or {})


def annotated_labels(annotations: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """Yield the labels in a container's ``cilia.io/labels`` annotation."""
    for text in filter(None, map(str.strip, annotations.get(LABELS, "").split(","))):
        key, _, value = text.partition("=")
        yield key, value


def _static_addresses(request: Request) -> tuple[str, ...]:
    """Return the requested static addresses without duplicates. Prefix lengths are ignored."""
    given, conventional = request.network.runtime_config, request.network.args.cni
    texts = (*request.arguments.get("IP", "").split(","), *(given.ips or ()), *conventional.ips)
    return tuple(dict.fromkeys(text.partition("/")[0] for text in texts if text))


def _bandwidth_limits(bandwidth: Mapping[str, int]) -> dict[str, int]:
    """Return a container's bandwidth limits, keyed by lowercase field name."""
    rates = dict.fromkeys(("ingressrate", "egressrate", "ingressburst", "egressburst"), 0)
    for name, rate in bandwidth.items():
        if name.lower() not in rates:
            raise CniError(
                Code.INVALID_CONFIGURATION, f"bandwidth.{name}: unknown field; use ingressRate or egressRate"
            )
        rates[name.lower()] = rate
    return rates


def _refuse_mac(request: Request) -> None:
    """Reject a request for a specific MAC address, instead of silently assigning another."""
    given, conventional = request.network.runtime_config, request.network.args.cni
    for value in filter(None, (request.arguments.get("MAC"), given.mac, conventional.mac)):
        raise CniError(
            Code.UNSUPPORTED_FIELD, f"MAC address {value}: setting a container's MAC address is not supported"
        )


def encode_result(pod: Pod, request: Request, resolver: ResolvConf | None = None) -> bytes:
    """Encode the CNI result in the requested version, appended to the result of earlier plugins.

    ``resolver`` applies unless the network or an earlier plugin has DNS settings.
    """
    version, previous = request.network.cni_version, request.network.prev_result or Result()
    own = len(previous.interfaces or ()) + 1
    names_family = version.startswith("0.")
    interfaces = [
        {"name": pod.host_interface, "mac": defaults.GATEWAY_MAC.hex(":")},
        {"name": pod.interface, "mac": pod.mac, "sandbox": pod.netns},
    ]
    ips: list[dict[str, Any]] = []
    routes = []
    for address, gateway in pod.gateways:
        family = 6 if ":" in address else 4
        version_of_address = {"version": str(family)} if names_family else {}
        bits = 128 if family == 6 else 32
        ips.append({**version_of_address, "address": f"{address}/{bits}", "gateway": gateway, "interface": own})
        routes.append({"dst": DEFAULT_ROUTES[family], "gw": gateway})
    dns = previous.dns if request.network.prev_result else request.network.dns
    result = {
        "cniVersion": version,
        "interfaces": [*(previous.interfaces or ()), *interfaces],
        "ips": [*(previous.ips or ()), *ips],
        "routes": [*(previous.routes or ()), *routes],
        "dns": resolver if resolver and not msgspec.json.decode(dns) else dns,
    }
    return msgspec.json.encode(result)
