"""Builds Kubernetes manifests for the scenarios.

Every pod answers HTTP at :data:`PORT` with its name, and is known by its label ``app``.
"""

from typing import Any, Final

from tests.kubernetes.images import WORKLOAD

Manifest = dict[str, Any]
PORT: Final = 8080
SERVICE_PORT: Final = 80
VERSIONS: Final = {
    "Deployment": "apps/v1",
    "StatefulSet": "apps/v1",
    "DaemonSet": "apps/v1",
    "PodDisruptionBudget": "policy/v1",
    "CiliumL2AnnouncementPolicy": "cilium.io/v2alpha1",
    "CronJob": "batch/v1",
    "Job": "batch/v1",
    "NetworkPolicy": "networking.k8s.io/v1",
    "CiliumNetworkPolicy": "cilium.io/v2",
    "CiliumLoadBalancerIPPool": "cilium.io/v2",
}


def manifest(kind: str, name: str, spec: Manifest) -> Manifest:
    """Return an object without a namespace."""
    metadata = {"name": name, "labels": {"app": name}}
    return {"apiVersion": VERSIONS.get(kind, "v1"), "kind": kind, "metadata": metadata, "spec": spec}


def container(name: str, script: str, **fields: Any) -> Manifest:
    """Return a container that runs a shell script."""
    return {"name": name, "image": WORKLOAD, "command": ["sh", "-c", script], **fields}


def server(port: int = PORT, **fields: Any) -> Manifest:
    """Return the container that answers."""
    script = f"trap exit TERM; hostname >/tmp/index.html; httpd -f -p {port} -h /tmp & wait"
    return container("server", script, **{"ports": [{"name": "http", "containerPort": port}], **fields})


def pod_spec(node: str = "", **fields: Any) -> Manifest:
    """Return the spec of a pod, which the scheduler puts on a node, or on any."""
    where = {"nodeSelector": {"kubernetes.io/hostname": node}} if node else {}
    return {"containers": [server()], "enableServiceLinks": False, **where, **fields}


def pod(name: str, node: str = "", *, app: str = "", **fields: Any) -> Manifest:
    """Return a pod; ``app`` is its name unless it is given."""
    made = manifest("Pod", name, pod_spec(node, **fields))
    made["metadata"]["labels"] = {"app": app or name}
    return made


def controller(kind: str, name: str, spec: Manifest, **fields: Any) -> Manifest:
    """Return a Deployment, StatefulSet or Job with pods of a spec."""
    selector = {} if kind == "Job" else {"selector": {"matchLabels": {"app": name}}}
    template = {"metadata": {"labels": {"app": name}}, "spec": spec}
    return manifest(kind, name, {**selector, "template": template, **fields})


def service(name: str, **fields: Any) -> Manifest:
    """Return a service of both families for the pods of an app."""
    ports = [{"port": SERVICE_PORT, "targetPort": "http"}]
    spec = {"selector": {"app": name}, "ports": ports, "ipFamilyPolicy": "RequireDualStack"}
    return manifest("Service", name, spec | fields)


def of_app(name: str) -> Manifest:
    """Return the peer of a policy that is the pods of an app."""
    return {"podSelector": {"matchLabels": {"app": name}}}


def admit(app: str, *peers: Manifest) -> Manifest:
    """Return the policy by which an app is reached by some peers alone, at its named port."""
    rules = [{"from": list(peers), "ports": [{"port": "http"}]}] if peers else []
    return manifest("NetworkPolicy", app, {**of_app(app), "policyTypes": ["Ingress"], "ingress": rules})
