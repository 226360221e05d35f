"""Run all checks and print the findings as JSON, for ``cilia node check``.

Usage: ``python -m services.agent.programs.preflight NETWORKS [the agent's flags]``, where NETWORKS
is a comma-separated list of the cluster's CIDRs, and may be empty.
"""

import asyncio
import logging
import os
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from ipaddress import ip_network

import msgspec

from cilia.contracts.host_checks import HostFinding
from cilia.runtime.configuration.config import load
from cilia.runtime.errors import BadConfig, Failure
from services.agent.base.config import Config, NativeFallback
from services.agent.core.routes.desired import Network
from services.agent.programs.preflight.encryption import check_encryption
from services.agent.programs.preflight.firewall import check_firewall
from services.agent.programs.preflight.kernel import check_cgroups, check_kernel, check_sysctls
from services.agent.programs.preflight.network import (
    check_bus,
    check_devices,
    check_networks,
    check_ports,
    check_routing,
    default_address,
)
from services.agent.programs.preflight.software import check_cni, check_networkd, check_runtimes


def load_settings(flags: Sequence[str]) -> Config:
    """Read the agent's settings. Before an installation, the required ones get likely values.

    Raises:
        BadConfig: A setting is wrong, or no address is given and the host has no default route.
    """
    guesses = {"node": "unnamed", "ipv4": default_address()}
    while True:
        try:
            return load(Config, flags, os.environ)
        except BadConfig as error:
            if error.value is not None or error.field not in guesses:
                raise
            if not (guess := guesses.pop(error.field)):
                reason = "the host has no default route, so give the node's address in --config or CILIA_IPV4"
                raise BadConfig(error.field, "", source="not set", reason=reason) from None
            flags = [*flags, f"--{error.field}={guess}"]


def check_host(config: Config, networks: Sequence[Network]) -> Iterator[HostFinding]:
    """Yield the findings of all checks. One that fails to run does not stop the others."""
    bus, nodes = asyncio.run(check_bus(config))
    pod_networks = [ip_network(block) for row in nodes for block in row.pod_cidrs]
    is_routed = config.native_fallback is NativeFallback.ROUTES
    checks: dict[str, Callable[[], Iterable[HostFinding]]] = {
        "kernel": partial(check_kernel, config),
        "cgroups": partial(check_cgroups, config),
        "sysctls": partial(check_sysctls, config),
        "devices": partial(check_devices, config),
        "networks": partial(check_networks, [*networks, *pod_networks], is_routed=is_routed),
        "routing": partial(check_routing, config),
        "ports": partial(check_ports, config),
        "firewall": partial(check_firewall, config),
        "encryption": partial(check_encryption, config, nodes),
        "networkd": check_networkd,
        "runtime": check_runtimes,
        "cni": partial(check_cni, config),
    }
    for name, check in checks.items():
        try:
            yield from check()
        except (OSError, Failure) as error:
            yield HostFinding.warning(
                name, f"this check could not be run: {error}", "check this part of the host manually"
            )
    yield bus


def main() -> int:
    """Print the findings; return the exit code of wrong settings, or else 0."""
    logging.disable(logging.WARNING)  # The findings say what failed.
    networks, *flags = sys.argv[1:]
    try:
        findings = [*check_host(load_settings(flags), [ip_network(each) for each in networks.split(",") if each])]
    except Failure as error:
        print(f"cilia: {error}", file=sys.stderr)
        return error.exit_code
    sys.stdout.buffer.write(msgspec.json.encode(findings))
    return 0


if __name__ == "__main__":
    sys.exit(main())
