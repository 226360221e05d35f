"""Derives Helm values from the cluster's objects.

Cilium needs only the objects, but Cilia also needs matching values in its chart.
"""

from collections.abc import Sequence
from contextlib import suppress
from ipaddress import ip_network
from typing import Final

from cilia.contracts.migration import Support
from cilia.manifests.documents import Field
from cilia.migration.fields import child, list_at, subject_of, text_at
from cilia.migration.values.addresses import AGENT_CONFIG, AGENT_SWITCH
from cilia.migration.values.conversion import Conversion
from cilia.migration.values.readers import any_networks, boolean
from cilia.migration.workloads import list_pods
from cilia.model.policy.language.parse import ParsedPolicy

_SWITCHES: Final = {
    "CiliumL2AnnouncementPolicy": (False, ("l2announcements.enabled",)),
    "CiliumLoadBalancerIPPool": (True, ("enableLBIPAM",)),
    "CiliumLocalRedirectPolicy": (False, ("localRedirectPolicies.enabled", "localRedirectPolicy")),
    "nodes": (False, ("nodeSelectorLabels",)),
    "proxy": (True, ("l7Proxy",)),
}
"""A kind or a feature of policies -> whether Cilium has it on by default, and its switches."""


def adopt_default_pool(to: Conversion, objects: Sequence[Field]) -> None:
    """Treat the CiliumPodIPPool ``default`` as values, because the chart's pool must equal it."""
    if to.read("ipam.mode", str, "") != "multi-pool":
        return
    for at in objects:
        if (text_at(at, "kind"), text_at(at, "metadata", "name")) == ("CiliumPodIPPool", "default"):
            for family in ("ipv4", "ipv6"):
                if (pool := child(at, "spec", family)).value:
                    to.installation.add(pool, f"ipam.operator.autoCreateCiliumPodIPPools.default.{family}")


def convert_redirects(to: Conversion, objects: Sequence[Field]) -> None:
    """Permit the addresses that CiliumLocalRedirectPolicies redirect today."""
    key, target = "localRedirectPolicies.addressMatcherCIDRs", "services.loadbalancer.settings.redirect_networks"
    if given := to.read(key, any_networks, list[str]()):
        to.write(target, given, key)
        return
    found = set()
    for at in objects:
        with suppress(ValueError):  # the finding about the object names an invalid address
            if address := text_at(at, "spec", "redirectFrontend", "addressMatcher", "ip"):
                found.add(str(ip_network(address)))
    if found:
        to.report(key, Support.DIFFERENT, f"only {', '.join(sorted(found))} may be redirected; {target} lists them")
        to.write(target, sorted(found))


def adopt_masquerade_config(to: Conversion, objects: Sequence[Field]) -> None:
    """Treat the ConfigMap ``ip-masq-agent`` as the values from which the chart would create it."""
    for at in objects if to.read(AGENT_SWITCH, boolean, False) else ():
        if (text_at(at, "kind"), text_at(at, "metadata", "name")) == ("ConfigMap", "ip-masq-agent"):
            if text_at(at, "data", "config"):  # even an empty mapping ends the default exemptions
                to.installation.add(Field(at.document, at.path, []), f"{AGENT_CONFIG}.nonMasqueradeCIDRs")
            to.installation.add_layer(child(at, "data", "config"), AGENT_CONFIG)


def convert_secrets(to: Conversion, policies: Sequence[ParsedPolicy]) -> None:
    """Permit exactly the Secrets that policies use today. Cilium lets a policy use any Secret."""
    rules = ((each.namespace, rule) for each in policies for spec in each.policy.specs for rule in spec.rules)
    used = {(namespace, secret) for namespace, rule in rules if rule.layer7 for secret in rule.layer7.secrets}
    if names := sorted({str(secret) for _, secret in used}):
        to.write("policySecrets", names)
        to.report("policySecrets", Support.DIFFERENT, f"policies may use only the listed Secrets: {', '.join(names)}")
    if shared := sorted({secret.namespace for namespace, secret in used if namespace not in ("", secret.namespace)}):
        to.write("services.policy.settings.shared_secret_namespaces", shared)


def check_switches(to: Conversion, objects: Sequence[Field], policies: Sequence[ParsedPolicy]) -> None:
    """Report the objects whose effect changes, because Cilia lacks one of Cilium's switches."""
    users = {text_at(at, "kind"): subject_of(at) for at in objects}
    for each in policies:
        rules = [rule for spec in each.policy.all_specs for rule in spec.rules]
        if '"fromNodes"' in each.document or '"toNodes"' in each.document:
            users["nodes"] = each.key
        if any(rule.layer7 or rule.dns for rule in rules):
            users["proxy"] = each.key
        if any(rule.requires_authentication for rule in rules):
            users["authentication"] = each.key
    for feature, (default, keys) in _SWITCHES.items():
        if feature in users and not any(to.read(key, boolean, default) for key in keys):
            detail = f"it is off, but Cilia has no such switch, so {users[feature]} takes effect; remove or review it"
            to.report(keys[0], Support.UNSUPPORTED, detail)
    if "nodes" in users and to.read("nodeLabels", str, ""):
        to.report("nodeLabels", Support.UNSUPPORTED, f"{users['nodes']} also sees the nodes' other labels; review it")
    _check_host_ports(to, objects)
    _check_cluster_ip_routes(to, objects)
    uses_nodes = to.read("defaultLBServiceIPAM", str, "") == "nodeipam"
    _check_probes(to, objects, assigns_addresses=uses_nodes or "CiliumLoadBalancerIPPool" in users)
    if "authentication" in users and "encryption" not in to.values:
        detail = f"{users['authentication']} drops traffic between nodes, unless you set encryption.enabled"
        to.report("authentication.enabled", Support.UNSUPPORTED, detail)


def _check_host_ports(to: Conversion, objects: Sequence[Field]) -> None:
    keys = ("hostPort.enabled", "kubeProxyReplacement", "cni.chainingMode")
    if any(to.read(key, str, "").lower() in ("true", "strict", "portmap") for key in keys):
        return
    for pod in list_pods(objects):
        if not pod.uses_host_network and any(child(each, "hostPort").value for each in pod.ports):
            to.report(keys[0], Support.UNSUPPORTED, f"it is off, but Cilia opens the hostPort of {pod.name}; review it")


def _check_cluster_ip_routes(to: Conversion, objects: Sequence[Field]) -> None:
    """Report advertised ClusterIPs that Cilium does not serve itself, but kube-proxy may."""
    key = "bpf.lbExternalClusterIP"
    for at in () if to.read(key, boolean, False) else objects:
        entries = list_at(at, "spec", "advertisements") if text_at(at, "kind") == "CiliumBGPAdvertisement" else ()
        if any(text_at(each) == "ClusterIP" for entry in entries for each in list_at(entry, "service", "addresses")):
            detail = f"it is off, so Cilia does not advertise the ClusterIPs of {subject_of(at)}; turn it on for that"
            to.report(key, Support.UNSUPPORTED, detail)


def _check_probes(to: Conversion, objects: Sequence[Field], *, assigns_addresses: bool) -> None:
    """Report the Services whose external load balancer may probe kube-proxy's health port."""
    key = "kubeProxyReplacementHealthzBindAddr"
    for at in objects if to.read(key, str, "") else ():
        chosen = text_at(at, "spec", "loadBalancerClass")
        is_external = not chosen.startswith("io.cilium/") if chosen else not assigns_addresses
        if is_external and text_at(at, "spec", "type") == "LoadBalancer":
            detail = f"Cilia does not listen there; make the load balancer of {subject_of(at)} probe agent.port"
            to.report(key, Support.UNSUPPORTED, detail)
