"""Reads Cilium's objects and configuration from a live cluster, with ``kubectl get`` only."""

from typing import Final

import msgspec

from cilia.cli.commands.kubernetes.programs import ProgramFailed, Programs
from cilia.contracts.kinds import KINDS
from cilia.contracts.migration import MigrationFinding, Support
from cilia.manifests.documents import Document, Field
from cilia.migration.fields import list_at, text_at, walk
from cilia.migration.gateways import is_gateway_object
from cilia.migration.report import Cluster
from cilia.migration.values.flow_export import CONFIG_MAP_KEY
from cilia.migration.values.rendered import read_rendered

SOURCE: Final = "cluster"
AGENT_SELECTOR: Final = "--selector=k8s-app=cilium"
_BUILT_IN_RESOURCES: Final = (
    *("services", "namespaces", "nodes", "pods"),
    *(f"{plural}.networking.k8s.io" for plural in ("networkpolicies", "ingresses", "ingressclasses", "servicecidrs")),
)
_API_GROUPS: Final = ("cilium.io", "isovalent.com", "policy.networking.k8s.io")
_STATE: Final = ("ciliumendpoints", "ciliumendpointslices", "ciliumidentities", "ciliumnodes", "podinfo")
"""Resources that are large and configure nothing."""


def list_objects(programs: Programs, resource: str, *options: str) -> list[Field]:
    """Return the objects of a resource in all namespaces."""
    found = msgspec.json.decode(programs.kubectl("get", resource, "--all-namespaces", "--output=json", *options))
    return [Field(Document(SOURCE), "", each) for each in found["items"]]


def read_objects(programs: Programs) -> tuple[list[Field], list[MigrationFinding]]:
    """Return all objects that concern Cilium, and a finding for each resource that failed."""
    defined = [each.partition("/")[2] for each in programs.kubectl("get", "crd", "--output=name").split()]
    known = {f"{kind.plural}.{kind.group}" for kind in KINDS.values()}
    custom = [each for each in defined if each.partition(".")[2] in _API_GROUPS or each in known]
    objects, unread = [], []
    for resource in (*_BUILT_IN_RESOURCES, *(each for each in custom if each.partition(".")[0] not in _STATE)):
        try:
            objects += list_objects(programs, resource)
        except ProgramFailed as error:
            if resource.startswith("servicecidrs.") and "doesn't have a resource type" in error.words:
                continue  # before Kubernetes 1.33
            unread.append(MigrationFinding(Support.UNKNOWN, resource, f"not checked: {error}", SOURCE))
    lists = (each for at in filter(is_gateway_object, objects) for key, each in walk(at) if key == "caCertificateRefs")
    for name in sorted({text_at(ref, "name") for each in lists for ref in list_at(each)}):
        objects += list_objects(programs, "configmaps", f"--field-selector=metadata.name={name}")
    return objects, unread


def read_clusters(programs: Programs) -> list[Cluster]:
    """Return the objects with Cilium's configuration, whose ConfigMap exists with any installer."""
    objects, unread = read_objects(programs)
    clusters = []
    for at in list_objects(programs, "configmaps", "--field-selector=metadata.name=cilium-config"):
        namespace = text_at(at, "metadata", "namespace")
        beside = f"--field-selector=metadata.namespace={namespace}"
        workloads = list_objects(programs, "daemonsets,deployments", beside)
        masquerade = list_objects(programs, "configmaps", f"{beside},metadata.name=ip-masq-agent")
        found = read_rendered(f"{namespace}/cilium-config", at, objects + workloads)
        exports = []
        if name := found.given.get(CONFIG_MAP_KEY):
            exports = list_objects(programs, "configmaps", f"{beside},metadata.name={name.value}")
        clusters.append(Cluster(found, objects + masquerade + exports, unread))
    return clusters or [Cluster(None, objects, unread)]
