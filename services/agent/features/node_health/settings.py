"""The agent's ``health.*`` settings."""

from msgspec import Struct

from services.agent.base.validation import MAX_INTERVAL_SECONDS, check_range, refuse


class HealthConfig(Struct, frozen=True, kw_only=True):
    """Health probes between nodes."""

    period_seconds: float = 60.0
    """Duration of one round of probes, 0.1 to 86,400. In a round, each agent probes up to ten
    nodes, and the agents together cover every node. 0 turns off the probes and the health endpoint.
    """
    timeout_seconds: float = 1.0
    """Timeout of one probe, 0.01 to 60. Time during which the agent itself is stalled does not
    count towards it.
    """
    port: int = 4240
    """TCP port that is probed on other nodes and on their health endpoints. It must be equal on all
    nodes.
    """
    endpoint: bool = True
    """Run a health endpoint, and probe the forwarding path to the other nodes that run one."""
    node_port: int = 4241
    """TCP port of the node's address that leads to its health endpoint, as a NodePort does. It must
    be equal on all nodes, and differ from ``health.port``. If 0, NodePorts are not probed.
    """
    stop_rollout: bool = True
    """On Kubernetes, keep a restarted agent's pod unready while probes fail that worked before.
    This stops a rolling update at that node.
    """

    def __post_init__(self) -> None:
        check_range("health.period_seconds", self.period_seconds, 0.1, MAX_INTERVAL_SECONDS, "seconds", or_zero=True)
        check_range("health.timeout_seconds", self.timeout_seconds, 0.01, 60, "seconds")
        check_range("health.port", self.port, 1, 65_535)
        if not 0 <= self.node_port <= 65_535 or self.node_port == self.port:
            refuse("health.node_port", self.node_port, "must be 0 to 65535 and differ from health.port")
