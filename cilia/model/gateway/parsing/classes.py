"""Parses GatewayClasses, IngressClasses and CiliumGatewayClassConfigs."""

from typing import Final

from msgspec.structs import replace

from cilia.manifests import schemas as blocks
from cilia.manifests.documents import Document, Field, Mapping, Value
from cilia.manifests.errors import BadPolicy
from cilia.manifests.objects import write_json
from cilia.model.balancing.annotations import RANGES_POLICY
from cilia.model.balancing.services import read_service
from cilia.model.gateway.objects import ClassConfig, GatewayClass, IngressClass, Reference
from cilia.model.gateway.parsing.fields import QUALIFIED, choice, matching, read_reference, read_spec, read_text
from cilia.model.gateway.parsing.stages import describe_ignored, staged

_read_controller: Final = matching(QUALIFIED, "a domain and a path, such as io.cilium/gateway-controller")
_IGNORED: Final = ("httpOptions", "telemetry", "envoy")
_SERVICE: Final = {
    "type": blocks.choice("LoadBalancer", "NodePort"),
    "externalTrafficPolicy": blocks.choice("Cluster", "Local"),
    "loadBalancerClass": blocks.TEXT,
    "ipFamilies": blocks.items(blocks.TEXT),
    "ipFamilyPolicy": blocks.TEXT,
    "allocateLoadBalancerNodePorts": blocks.BOOLEAN,
    "loadBalancerSourceRanges": blocks.items(blocks.TEXT),
    "loadBalancerSourceRangesPolicy": blocks.choice("Allow", "Deny"),
    "trafficDistribution": blocks.TEXT,
}
CONFIG_SCHEMA: Final = blocks.closed_spec(
    description=blocks.TEXT, service=blocks.open_object(**_SERVICE), **dict.fromkeys(_IGNORED, blocks.open_object())
)


def _read_owner(body: Mapping, found: GatewayClass) -> GatewayClass:
    return replace(found, controller=_read_controller(body.inner("spec").require("controllerName")))


def _read_parameters(body: Mapping, found: GatewayClass) -> GatewayClass:
    spec = read_spec(body, "controllerName", "description", "parametersRef")
    spec.read("description", lambda at: read_text(at, 64, 0), "")
    parameters = spec.read("parametersRef", lambda at: read_reference(at, Reference(), "namespace"), None)
    return replace(found, parameters=parameters)


def _read_ingress_class(body: Mapping, found: IngressClass) -> IngressClass:
    spec, annotations = read_spec(body, "controller", "parameters"), body.inner("metadata").inner("annotations")
    return replace(
        found,
        controller=_read_controller(spec.require("controller")),
        is_default=annotations.read("ingressclass.kubernetes.io/is-default-class", Field.text, "") == "true",
        warnings=describe_ignored(spec, "parameters"),
    )


def _read_config(body: Mapping, found: ClassConfig) -> ClassConfig:
    spec = body.only("apiVersion", "kind", "metadata", "spec", "status").inner("spec")
    spec.only("description", "service", *_IGNORED).read("description", lambda at: read_text(at, 64, 0), "")
    service = spec.inner("service").only(*_SERVICE)
    given = {key: at.value for key, at in service if key != "loadBalancerSourceRangesPolicy"}
    given["type"] = service.read("type", choice("LoadBalancer", "NodePort"), "LoadBalancer")
    denies = service.read("loadBalancerSourceRangesPolicy", choice("Allow", "Deny"), "") == "Deny"
    sample: Value = {"kind": "Service", "metadata": {"name": "a"}, "spec": {**given, "ports": [{"port": 80}]}}
    try:
        read_service(Field(Document(""), "", sample).mapping(), "a", found.namespace)
    except BadPolicy as error:
        service.at.refuse(error.without_place.removeprefix("spec."))
    annotations = ((RANGES_POLICY, "deny"),) if denies and given.get("loadBalancerSourceRanges") else ()
    return replace(
        found, service=write_json(given), annotations=annotations, warnings=describe_ignored(spec, *_IGNORED)
    )


GATEWAY_CLASS: Final = staged(GatewayClass, _read_owner, _read_parameters)
INGRESS_CLASS: Final = staged(IngressClass, _read_ingress_class)
CONFIG: Final = staged(ClassConfig, _read_config)
