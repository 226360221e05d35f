"""Computes a pod's resolv.conf settings, which the container runtime installs."""

from cilia.model.dns.resolv_conf import ResolvConf
from services.agent.core.endpoint.store import Pod
from services.agent.features.names.settings import NamesConfig


def resolver_of(pod: Pod, config: NamesConfig) -> ResolvConf:
    """Return the server and the search list. A Service comes before a pod of the same name."""
    prefixes = (f"{pod.namespace}.svc.", f"{pod.namespace}.pod.", "svc.", "pod.", "")
    return ResolvConf(
        (pod.gateway or pod.gateway_ipv6,), tuple(each + config.domain for each in prefixes), ("ndots:5",)
    )
