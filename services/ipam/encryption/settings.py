"""Applies the configured encryption mode and ports to the cluster's WireGuard state in etcd."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final, Self
from urllib.parse import urlsplit

from msgspec.structs import replace

from cilia.contracts.encryption import DEFAULT_PORT, MAX_EXEMPT_PORTS, Phase, Plan
from cilia.runtime.errors import BadConfig
from services.ipam.config import Config
from services.ipam.encryption.steps import Stamp, new_version, with_order, with_target

_PHASES: Final = {"keep": None, "off": Phase.OFF, "pods": Phase.STRICT, "nodes": Phase.NODES_STRICT}
_DEFAULT_PORTS: Final = {"nats": 4222, "tls": 4222, "ws": 80, "wss": 443}


@dataclass(frozen=True, slots=True)
class Settings:
    """The encryption settings of one replica."""

    mode: str = "keep"
    port: int = DEFAULT_PORT
    exempt_ports: tuple[int, ...] = ()

    @classmethod
    def from_config(cls, config: Config) -> Self:
        """Read the settings, and add the ports of NATS and etcd to the exempt ports.

        Raises:
            BadConfig: There are too many exempt ports.
        """
        ports = sorted({*config.encryption_exempt_ports, *_control_plane_ports(config)})
        if len(ports) > MAX_EXEMPT_PORTS:
            reason = (
                f"{len(ports)} ports would be exempt from encryption, "
                f"including those of NATS and etcd; at most {MAX_EXEMPT_PORTS} are allowed"
            )
            value = config.encryption_exempt_ports
            raise BadConfig("encryption_exempt_ports", value, reason=reason)
        return cls(config.encryption, config.wireguard_port, tuple(ports))

    @property
    def phase(self) -> Phase | None:
        """The required target; None if the CLI decides."""
        return _PHASES[self.mode]

    def apply(self, plan: Plan, stamp: Stamp) -> Plan:
        """Return the plan with these settings. A plan whose target is OFF keeps its ports."""
        if self.phase is not None and self.phase is not plan.target.phase:
            plan = with_order(plan, self.phase, stamp.now_ns)
            plan = replace(with_target(plan, self.phase), changed_ns=stamp.now_ns)
        if plan.target.phase is Phase.OFF:
            return plan
        if plan.step.phase is plan.previous.phase is Phase.OFF:
            return replace(plan, port=self.port, exempt_ports=self.exempt_ports)
        if plan.exempt_ports == self.exempt_ports:
            return plan
        return new_version(replace(plan, exempt_ports=self.exempt_ports), stamp)

    def warnings(self, plan: Plan) -> Iterator[str]:
        """Describe the settings that cannot take effect."""
        if plan.step.phase is not Phase.OFF and plan.port != self.port:
            yield (
                f"the ipam component's setting wireguard_port is {self.port}, but the cluster keeps port {plan.port} "
                "until encryption is disabled and enabled again"
            )


def _control_plane_ports(config: Config) -> Iterator[int]:
    for service, addresses in (("nats", config.nats.current_urls()), ("etcd", config.etcd.current_endpoints())):
        for address in addresses:
            try:
                url = urlsplit(address if "://" in address else f"{service}://{address}")
                port = url.port or _DEFAULT_PORTS.get(url.scheme)
            except ValueError:  # the client of that service reports an invalid address
                continue
            if port:
                yield port
