"""Parses a Service's IP families and requested ClusterIPs, and checks that they are consistent."""

from typing import NamedTuple

from cilia.manifests.documents import Field, Mapping
from cilia.model.balancing.addresses import FAMILIES, family_of, read_address
from cilia.model.balancing.fields import refuse_repeats

HEADLESS = "None"


class IpStack(NamedTuple):
    """A Service's IP families and ClusterIPs. The fields are those of
    :class:`~cilia.contracts.service_objects.ServiceSpec`.
    """

    families: tuple[int, ...]
    prefers_dual_stack: bool
    cluster_ips: tuple[str, ...]
    is_headless: bool

    def read_frontend(self, at: Field) -> str:
        """Read an external or LoadBalancer address, whose IP family the Service must allow."""
        address = read_address(at)
        if self.families and not self.prefers_dual_stack and family_of(address) not in self.families:
            at.refuse(f"the Service has only IPv{self.families[0]}; see spec.ipFamilies")
        return address


def read_ip_stack(spec: Mapping) -> IpStack:
    """Read ``clusterIP``, ``clusterIPs``, ``ipFamilies`` and ``ipFamilyPolicy``."""
    given = _read_cluster_ips(spec)
    is_headless = [each.value for each in given] == [HEADLESS]
    addresses = () if is_headless else tuple(map(read_address, given))
    refuse_repeats(spec, "clusterIPs", "family", map(family_of, addresses))
    named = spec.each("ipFamilies", lambda at: FAMILIES[at.one_of(tuple(FAMILIES))])
    refuse_repeats(spec, "ipFamilies", "family", named)
    for at, address, family in zip(given, addresses, named, strict=False):
        if family_of(address) != family:
            at.refuse(f"is not IPv{family}, the family at the same position in spec.ipFamilies")
    policy = spec.read(
        "ipFamilyPolicy", lambda at: at.one_of(("SingleStack", "PreferDualStack", "RequireDualStack")), ""
    )
    required = FAMILIES.values() if policy == "RequireDualStack" else ()
    families = tuple(dict.fromkeys((*named, *map(family_of, addresses), *required)))
    if policy == "SingleStack" and len(families) > 1:
        spec.require("ipFamilyPolicy").refuse("does not allow two IP families, but the Service specifies both")
    return IpStack(families, policy == "PreferDualStack", addresses, is_headless)


def _read_cluster_ips(spec: Mapping) -> list[Field]:
    first, given = spec.get("clusterIP"), spec.read("clusterIPs", Field.items, list[Field]())
    if first is None or not first.text():
        return given
    if given and given[0].value != first.value:
        given[0].refuse("must be the same as spec.clusterIP")
    return given or [first]
