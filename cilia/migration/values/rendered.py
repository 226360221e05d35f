"""Recovers Cilium's values from the objects that its chart has rendered."""

from collections.abc import Sequence
from typing import Final

from cilia.manifests.documents import Field
from cilia.migration.fields import child, is_object, list_at, mapping_at, text_at, with_value
from cilia.migration.values.given import Installation

_VOLUMES: Final = {"cni-path": "cni.binPath", "etc-cni-netd": "cni.confPath"}
_OVERRIDE_FLAGS: Final = {
    "--allow-config-keys": "daemon.allowedConfigOverrides",
    "--deny-config-keys": "daemon.blockedConfigOverrides",
}
_DEPLOYMENTS: Final = {"hubble-relay": "hubble.relay.enabled", "hubble-ui": "hubble.ui.enabled"}
_OF_TOOLS: Final = ("app.kubernetes.io/", "argocd.", "cilium.io/ingress", "helm.", "kubectl.", "meta.helm.")
"""Prefixes of the labels and annotations that mark an object as a part of Cilium's release."""


def read_rendered(source: str, config: Field, objects: Sequence[Field]) -> Installation:
    """Return the values in ``cilium-config``, and those that show only in the other objects."""
    found = Installation(source, namespace=text_at(config, "metadata", "namespace") or "kube-system")
    found.add(child(config, "data"), "extraConfig")
    for at in reversed(objects):  # the first object of a name wins
        app, pod = text_at(at, "metadata", "labels", "k8s-app"), child(at, "spec", "template", "spec")
        if is_object(at, "DaemonSet") and app == "cilium":
            _read_container(found, pod, "")
            for volume in list_at(pod, "volumes"):
                if key := _VOLUMES.get(text_at(volume, "name")):
                    found.add(child(volume, "hostPath", "path"), key)
                elif text_at(volume, "name") == "hubble-flowlog-config":
                    found.add(child(volume, "configMap", "name"), "hubble.export.dynamic.config.configMapName")
            for word in (each for init in list_at(pod, "initContainers") for each in list_at(init, "command")):
                if text_at(word).startswith("--source="):
                    found.add(word, "daemon.configSources")
                flag, _, keys = text_at(word).partition("=")
                if flag in _OVERRIDE_FLAGS:
                    found.add(with_value(word, keys), _OVERRIDE_FLAGS[flag])
        elif is_object(at, "Deployment", "cilium-operator"):
            _read_container(found, pod, "operator.")
            found.add(child(at, "spec", "replicas"), "operator.replicas")
        elif is_object(at, "Deployment") and app in _DEPLOYMENTS:
            found.add(with_value(at, True), _DEPLOYMENTS[app])
        elif is_object(at, "Deployment", "clustermesh-apiserver"):
            found.add(with_value(at, True), "clustermesh.useAPIServer")
        elif is_object(at, "IngressClass", "cilium"):
            default = child(at, "metadata", "annotations", "ingressclass.kubernetes.io/is-default-class")
            found.add(default, "ingressController.default")
        elif is_object(at, "Service", text_at(config, "data", "ingress-shared-lb-service-name")):
            _read_ingress_service(found, at)
    return found


def _read_container(found: Installation, pod: Field, prefix: str) -> None:
    for container in list_at(pod, "containers")[:1]:
        found.add(child(container, "args"), f"{prefix}extraArgs")
        found.add(child(container, "env"), f"{prefix}extraEnv")
        if list_at(container, "envFrom"):
            found.mark_unreadable(container, "the migration check does not apply envFrom")


def _read_ingress_service(found: Installation, at: Field) -> None:
    for name in ("type", "loadBalancerIP", "loadBalancerClass", "externalTrafficPolicy"):
        found.add(child(at, "spec", name), f"ingressController.service.{name}")
    for table in ("labels", "annotations"):
        for key, each in mapping_at(at, "metadata", table).items():
            if not key.startswith(_OF_TOOLS):
                found.add(each, f"ingressController.service.{table}.{key}")
