"""Groups Kubernetes' end-to-end specs by name, and lists the excluded specs with reasons."""

import re
from typing import Final

GROUPS: Final = {
    "policies": r"NetworkPolicy ",
    "services": r"Services |Service endpoints |Proxy .* through a service |ESIPP |SCTP ",
    "networking": r"Networking Granular |Conntrack |NoSNAT ",
}
"""Group -> what the names of its specs begin with, after ``[sig-network]``."""

INAPPLICABLE: Final = {
    "it sends SCTP, for which the kernel may have no sockets": ("[Feature:SCTPConnectivity]",),
    "it reads rules of iptables, for SCTP": (
        "should create a ClusterIP Service with SCTP ports",
        "should create a Pod with SCTP HostPort",
    ),
    "it needs a cloud's load balancer": (
        "ESIPP [Slow] should",
        "should be able to change the type and ports of a service",
        "should be able to create an internal type load balancer",
        "should be able to create and tear down a standard-tier load balancer",
        "should handle load balancer cleanup finalizer for service",
        "should only allow access from service loadbalancer source ranges",
        "should reconcile LB health check interval",
    ),
    "it deletes a pod that this cluster doesn't have": (
        "should work after restarting kube-proxy",
        "should work after restarting apiserver",
    ),
    "upstream skips it everywhere (its issue 95565)": ("should function for pod-Service(hostNetwork): udp",),
}
"""Reason -> parts of the names of the specs that aren't run."""

ALONE: Final = ("Service endpoints latency",)
"""Parts of the names of specs that run after all others: they measure time."""

ON_ONE_NODE: Final = ("switch session affinity for LoadBalancer service with ESIPP on",)
"""Parts of the names of specs that run last, with all nodes but one cordoned.

This spec turns affinity off and waits for replies from a second backend, as behind a cloud's load
balancer, which spreads clients over the nodes. Here one node announces the address, and
``externalTrafficPolicy: Local`` keeps the traffic on it. So that node needs several backends.
"""


def find_group(name: str) -> str | None:
    """Return the group of a spec; None: it is about something else than Cilia."""
    return next((group for group, start in GROUPS.items() if re.match(rf"\[sig-network\] ({start})", name)), None)


def find_excuse(name: str) -> str | None:
    """Return why a spec can't apply; None: it must pass."""
    return next((reason for reason, parts in INAPPLICABLE.items() if any(part in name for part in parts)), None)
