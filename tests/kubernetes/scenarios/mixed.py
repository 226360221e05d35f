"""An application whose clients send allowed and forbidden requests all the time, on every node.

``web`` also admits the world, and ``cache`` admits all but the stranger. A pod that is taken for
the world, or for an unknown pod, would therefore get through.
"""

from collections import Counter
from typing import Final

from laboratory.kubernetes.cluster import KubernetesCluster
from tests.kubernetes.scenarios.manifests import (
    PORT,
    Manifest,
    container,
    controller,
    manifest,
    pod_spec,
    server,
    service,
)
from tests.kubernetes.scenarios.namespace import TIMEOUT, Namespace

NAME: Final = "moving"
SERVERS: Final = ("web", "cache")
BALANCER: Final = "172.31.200.1"
"""An address on the nodes' link, which L2 announcements attract."""
_LOG: Final = "/var/log/requests"
_REQUESTS: Final = """
trap exit TERM
while :; do
  for address in {addresses}; do
    if answer=$(timeout {seconds} wget -q -O - http://$address/ 2>&1); then result=answered; else result=failed; fi
    echo "{app} $address $result $(date +%T) $HOSTNAME $answer" >>/log/$HOSTNAME
  done
  sleep {pause}
done
"""


def _of(*apps: str) -> list[Manifest]:
    return [{"matchLabels": {"app": app}} for app in apps]


_PORTS: Final = [{"ports": [{"port": str(PORT), "protocol": "TCP"}]}]
POLICIES: Final = {
    "web": {
        "ingress": [
            {"fromEndpoints": _of("client", "guest"), "toPorts": _PORTS},
            {"fromEntities": ["world", "remote-node"]},
        ]
    },
    "cache": {"ingress": [{"fromEntities": ["cluster"]}], "ingressDeny": [{"fromEndpoints": _of("stranger")}]},
    "client": {"egress": [{"toEndpoints": _of(*SERVERS), "toPorts": _PORTS}]},
}


class MovingApplication(Namespace):
    """Two Deployments of servers, and two DaemonSets of clients."""

    def __init__(self, cluster: KubernetesCluster) -> None:
        super().__init__(cluster, NAME)

    def deploy(self) -> None:
        """Start the servers, and then the clients."""
        self.cluster.apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAME}})
        self.cluster.apply(
            manifest("CiliumLoadBalancerIPPool", "link", {"blocks": [{"start": BALANCER, "stop": "172.31.200.9"}]}),
            manifest("CiliumL2AnnouncementPolicy", "link", {"loadBalancerIPs": True}),
        )
        for app, rules in POLICIES.items():
            self.apply(manifest("CiliumNetworkPolicy", app, {"endpointSelector": _of(app)[0], **rules}))
        addresses = {"type": "LoadBalancer", "ipFamilyPolicy": "SingleStack", "loadBalancerIP": BALANCER}
        self.apply(service("web", **addresses), service("cache"), *map(_servers, SERVERS), *map(_budget, SERVERS))
        self.settle()
        self.apply(_clients("client", seconds=5, pause=0.4), _clients("stranger", seconds=1, pause=0.1))
        self.settle()

    def settle(self) -> None:
        """Wait until all pods are ready."""
        self.kubectl("rollout", "status", "deployments,daemonsets", TIMEOUT)

    def spread_servers(self) -> None:
        """Roll the servers out again, so that every node has some."""
        self.kubectl("rollout", "restart", "deployments")
        self.settle()

    def results(self) -> tuple[Counter[str], list[str]]:
        """Return the number of requests by client, and the log lines with a wrong result."""
        files = (each for node in self.cluster.nodes for each in (node.disk / _LOG[1:]).glob("*"))
        lines = [line for each in files for line in each.read_text().splitlines()]
        wrong = [each for each in lines if (each.split()[0] == "client") != (each.split()[2] == "answered")]
        return Counter(each.split()[0] for each in lines), wrong


def _servers(app: str) -> Manifest:
    graceful = {"readinessProbe": {"tcpSocket": {"port": PORT}, "periodSeconds": 2, "timeoutSeconds": 5}}
    graceful["lifecycle"] = {"preStop": {"sleep": {"seconds": 8}}}
    spread = {"maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "ScheduleAnyway"}
    spread |= {"labelSelector": _of(app)[0], "matchLabelKeys": ["pod-template-hash"]}
    spec = pod_spec(containers=[server(**graceful)], topologySpreadConstraints=[spread])
    return controller("Deployment", app, spec, replicas=3)


def _budget(app: str) -> Manifest:
    return manifest("PodDisruptionBudget", app, {"minAvailable": 1, "selector": _of(app)[0]})


def _clients(app: str, **timing: float) -> Manifest:
    script = _REQUESTS.format(
        app=app, addresses=" ".join(f"${each.upper()}_SERVICE_HOST" for each in SERVERS), **timing
    )
    requests = container(app, script, volumeMounts=[{"name": "log", "mountPath": "/log"}])
    volume = {"name": "log", "hostPath": {"path": _LOG, "type": "DirectoryOrCreate"}}
    return controller("DaemonSet", app, pod_spec(containers=[requests], volumes=[volume], enableServiceLinks=True))
