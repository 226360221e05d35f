"""Opens the egress gateway's subsystems. They are imported only if the feature is on."""

from contextlib import suppress

from services.agent.base.subsystem import Group
from services.agent.core.assembly import Core
from services.agent.features.bgp.exchange import BgpExchange
from services.agent.features.egress.saved import policies_file


def open_egress(core: Core, group: Group, bgp: BgpExchange) -> None:
    """Open the feature. If it is off, remove its saved policies."""
    config, kernel = core.config, core.kernel
    if not config.egress_gateway:
        with suppress(OSError):  # it would be outdated when the feature returns
            policies_file(config.state_directory).unlink()
        return
    from services.agent.features.egress.address.subsystem import FloatingAddresses
    from services.agent.features.egress.gateway.subsystem import EgressGateway
    from services.agent.features.egress.policies import EgressPolicies
    from services.agent.features.egress.source.subsystem import EgressSource
    from services.agent.features.l2.claims import KernelClaims

    policies = group.add(EgressPolicies(core.bus, config.node, config.state_directory))
    source = group.add(EgressSource(config, kernel, core.node, core.endpoints, policies))
    core.flows.follow_egress(source.gateway_of)
    gateway = group.add(
        EgressGateway(config, kernel, policies, core.conntrack.gc, core.node.tables.nodes.wait_complete)
    )
    claims = KernelClaims(lambda: gateway.maps.claims if gateway.maps else None)
    floating = group.add(
        FloatingAddresses(config.cluster, kernel, policies, bgp=bgp, log=core.events.log, claims=claims)
    )
    gateway.ready.subscribe(floating.set_ready)
