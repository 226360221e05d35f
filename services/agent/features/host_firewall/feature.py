"""Opens the host firewall. It is imported only if the feature is on."""

from services.agent.base.subsystem import Group
from services.agent.core.assembly import Core
from services.agent.features.bgp.exchange import BgpExchange
from services.agent.features.host_firewall.disabled import DisabledHostFirewall
from services.agent.features.mesh.subsystem import MeshSubsystem


def open_host_firewall(core: Core, group: Group, mesh: MeshSubsystem, bgp: BgpExchange) -> None:
    """Open the feature, which guards the flows of the core, the mesh and BGP."""
    if not core.config.host_firewall:
        group.add(DisabledHostFirewall(core.config, core.bus))
        return
    from services.agent.features.host_firewall.subsystem import HostFirewallSubsystem

    firewall = group.add(
        HostFirewallSubsystem(core.config, core.kernel, core.node, core.policy, core.ipcache, core.host)
    )
    firewall.guard_peers(core.balancer.directory, mesh, bgp)
    core.flows.follow_host(firewall.reconciler.enforced, lambda: firewall.reconciler.guards)
    core.published["host policy"] = firewall.copies.is_published
