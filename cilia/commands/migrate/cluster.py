"""Reads Cilium's objects and configuration from a live cluster, with ``kubectl get`` only."""

from typing import Final

import msgspec

from cilia.commands.kubernetes.programs import ProgramFailed, Programs
from cilia.contracts.kinds import KINDS
from cilia.contracts.migration import MigrationFinding, Support
from cilia.migration.fields import child, list_at, text_at
from cilia.migration.values.given import Installation
from cilia.policy.language.documents import Document, Field

SOURCE: Final = "cluster"
AGENT_SELECTOR: Final = "--selector=k8s-app=cilium"
_BUILT_IN_RESOURCES: Final = (
    *("services", "namespaces", "nodes", "pods"),
    *(f"{plural}.networking.k8s.io" for plural in ("networkpolicies", "ingresses", "ingressclasses")),
)
_API_GROUPS: Final = ("cilium.io", "isovalent.com", "policy.networking.k8s.io")
_GATEWAYS: Final = ("gateways.gateway.networking.k8s.io", "gatewayclasses.gateway.networking.k8s.io")
_STATE: Final = ("ciliumendpoints", "ciliumendpointslices", "ciliumidentities", "ciliumnodes", "podinfo")
"""Resources that are large and configure nothing."""
_VOLUME_VALUES: Final = {"cni-path": "cni.binPath", "etc-cni-netd": "cni.confPath"}
_DEPLOYMENTS: Final = {"hubble-relay": "hubble.relay.enabled", "hubble-ui": "hubble.ui.enabled"}


def list_objects(programs: Programs, resource: str, *options: str) -> list[Field]:
    """Return the objects of a resource in all namespaces."""
    found = msgspec.json.decode(programs.kubectl("get", resource, "--all-namespaces", "--output=json", *options))
    return [Field(Document(SOURCE), "", each) for each in found["items"]]


def read_objects(programs: Programs) -> tuple[list[Field], list[MigrationFinding]]:
    """Return all objects that concern Cilium, and a finding for each resource that failed."""
    defined = [each.partition("/")[2] for each in programs.kubectl("get", "crd", "--output=name").split()]
    known = {*_GATEWAYS, *(f"{kind.plural}.{kind.group}" for kind in KINDS.values())}
    custom = [each for each in defined if each.partition(".")[2] in _API_GROUPS or each in known]
    objects, unread = [], []
    for resource in (*_BUILT_IN_RESOURCES, *(each for each in custom if each.partition(".")[0] not in _STATE)):
        try:
            objects += list_objects(programs, resource)
        except ProgramFailed as error:
            unread.append(MigrationFinding(Support.UNKNOWN, resource, f"not checked: {error}", SOURCE))
    return objects, unread


def read_installations(programs: Programs) -> list[Installation]:
    """Return Cilium's configuration. Its ConfigMap exists whichever tool installed it."""
    config_maps = list_objects(programs, "configmaps", "--field-selector=metadata.name=cilium-config")
    agents = list_objects(programs, "daemonsets", AGENT_SELECTOR)
    hubble = list_objects(programs, "deployments", f"--selector=k8s-app in ({','.join(_DEPLOYMENTS)})")
    installations = []
    for at in config_maps:
        found = Installation(f"{text_at(at, 'metadata', 'namespace')}/cilium-config")
        found.add(child(at, "data"), "extraConfig")
        for volume in (each for agent in agents for each in list_at(agent, "spec", "template", "spec", "volumes")):
            if key := _VOLUME_VALUES.get(text_at(volume, "name")):
                found.add(child(volume, "hostPath", "path"), key)
        for each in hubble:
            found.add(Field(each.document, "", True), _DEPLOYMENTS[text_at(each, "metadata", "labels", "k8s-app")])
        installations.append(found)
    return installations
