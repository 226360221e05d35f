"""Derives Helm values from CiliumPodIPPool and CiliumLocalRedirectPolicy objects.

Cilium needs only the objects, but Cilia also needs matching values in its chart.
"""

from collections.abc import Sequence
from contextlib import suppress
from ipaddress import ip_network

from cilia.contracts.migration import Support
from cilia.migration.fields import child, text_at
from cilia.migration.values.conversion import Conversion
from cilia.migration.values.readers import any_networks
from cilia.policy.language.documents import Field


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
