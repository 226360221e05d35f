"""Checks whether the host's firewall blocks Cilia, from the output of ``nft`` and
``iptables-save``.

The check is approximate, so it only gives warnings. In a table that drops packets by default, a
port counts as open if any accept rule mentions it.
"""

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from typing import Any, Final

from cilia.contracts.host_checks import HostFinding
from services.agent.base.config import Config, HostRouting
from services.agent.programs.preflight.software import output_of

_IPTABLES: Final = ("iptables-nft-save", "iptables-legacy-save")
_CLOSED_CHAIN: Final = re.compile(r"(?::(\w+) DROP .*|-A (\w+) -j (?:DROP|REJECT)\b.*)")
_ACCEPTED_PORTS: Final = re.compile(r"-A .*-p (tcp|udp) .*(?<!!) --dports? ([\d,:]+) .*-j ACCEPT")
_INPUT_DEVICE: Final = re.compile(r"(?<!!) -i (\S+)")
_ACCEPTED_DEVICE: Final = re.compile(r"-A (?!\S*forward)\S+ -i (\S+) -j ACCEPT", re.IGNORECASE)
_ALL_PORTS: Final = range(1 << 16)
_DROPS: Final = {"drop", "reject"}
_NO_CONDITION: Final = {"counter", "log", *_DROPS}


@dataclass(slots=True)
class Table:
    """The default policies and accepted ports of one firewall table."""

    name: str
    closed_hooks: set[str] = field(default_factory=set)
    """Hooks, such as ``input``, at which the table drops by default."""
    accepted: list[tuple[str, range]] = field(default_factory=list)
    """Protocol and destination ports of accept rules. The protocol ``th`` stands for any."""
    accepted_on: list[tuple[str, str, range]] = field(default_factory=list)
    """Input device pattern, protocol and ports of accept rules, including rules without a port."""

    def accept(self, devices: Iterable[str], protocol: str, ports: range) -> None:
        """Record an accept rule that names ports. Without devices, it applies to all."""
        self.accepted.append((protocol, ports))
        self.accepted_on += [(each, protocol, ports) for each in [*devices] or ["*"]]

    def blocks_port_on(self, device: str, protocol: str, port: int) -> bool:
        """Return true if no rule seems to admit packets to a port that arrive on a device."""
        return "input" in self.closed_hooks and not any(
            fnmatchcase(device, pattern.replace("+", "*")) and named in (protocol, "th") and port in ports
            for pattern, named, ports in self.accepted_on
        )

    def blocks_port(self, protocol: str, port: int) -> bool:
        """Return true if no rule seems to admit incoming packets to a port."""
        is_named = any(named in (protocol, "th") and port in ports for named, ports in self.accepted)
        return "input" in self.closed_hooks and not is_named


def check_firewall(config: Config) -> Iterator[HostFinding]:
    """Check the IPv4 rules for the nodes' ports, and the forward chain if pods depend on it."""
    if (tables := read_tables()) is None:
        yield HostFinding.skipped(
            "firewall",
            "neither nft nor iptables is installed",
            "if this is a container, run 'cilia node check' on the host itself",
        )
    else:
        yield from [*find_blocks(config, tables)] or [HostFinding.ok("firewall", "no rule was found that blocks Cilia")]


def read_tables() -> list[Table] | None:
    """Return the host's IPv4 tables, or None if no program is installed that lists them."""
    listed = output_of("nft", "--json", "list", "ruleset")
    saved = {program: text for program in _IPTABLES if (text := output_of(program)) is not None}
    if listed is None and not saved:
        return None
    tables = [read_iptables(program.removesuffix("-save"), text) for program, text in saved.items()]
    covered = {"ip filter"} if "*filter" in saved.get(_IPTABLES[0], "") else set()
    tables += [table for table in read_nftables(listed or "{}") if table.name.removeprefix("table ") not in covered]
    return tables


def find_blocks(config: Config, tables: Iterable[Table]) -> Iterator[HostFinding]:
    """Yield a warning for each thing that a table seems to block."""
    needed = [("udp", config.vxlan_port, "the overlay")] * config.has_tunnel
    needed += [("tcp", config.health.port, "health probes")] * bool(config.health.period_seconds)
    uses_stack = config.host_routing is HostRouting.STACK or (
        config.host_routing is HostRouting.AUTO and not config.masquerade
    )
    for table in tables:
        for protocol, port, purpose in needed:
            if table.blocks_port(protocol, port):
                found = f"{table.name} drops input by default, and no rule names {protocol.upper()} port {port}"
                advice = (
                    f"accept this port from the other nodes, for {purpose}, unless a rule accepts all their traffic"
                )
                yield HostFinding.warning("firewall", found, advice)
        if config.names.enabled and any(table.blocks_port(each, config.names.port) for each in ("udp", "tcp")):
            found = f"{table.name} drops input by default, and UDP or TCP port {config.names.port} has no rule"
            yield HostFinding.warning(
                "firewall",
                found,
                "accept UDP and TCP on this port from the pod network, so that pods can reach the node's DNS resolver",
            )
        if uses_stack and "forward" in table.closed_hooks:
            found = (
                f"{table.name} drops forwarded packets by default, and with these settings pod traffic goes through it"
            )
            yield HostFinding.warning(
                "firewall", found, "accept the pod networks in the firewall's forward chain, or set host_routing to bpf"
            )


def read_iptables(name: str, saved: str) -> Table:
    """Read the filter table from the output of ``iptables-save``."""
    table = Table(name)
    for line in saved.partition("*filter\n")[2].partition("\nCOMMIT")[0].splitlines():
        if closed := _CLOSED_CHAIN.fullmatch(line):
            table.closed_hooks.add((closed[1] or closed[2]).lower())
        elif rule := _ACCEPTED_PORTS.fullmatch(line):
            for span in (each.split(":") for each in rule[2].split(",")):
                table.accept(_INPUT_DEVICE.findall(line), rule[1], range(int(span[0]), int(span[-1]) + 1))
        elif rule := _ACCEPTED_DEVICE.fullmatch(line):
            table.accepted_on.append((rule[1], "th", _ALL_PORTS))
    return table


def read_nftables(listed: str) -> list[Table]:
    """Read the tables that see IPv4 packets from the output of ``nft --json list ruleset``."""
    objects: dict[str, dict[str, list[Any]]] = {}
    for entry in json.loads(listed).get("nftables", ()):
        for kind, each in entry.items():
            if each.get("family") in ("ip", "inet") and "table" in each:
                objects.setdefault(f"table {each['family']} {each['table']}", {}).setdefault(kind, []).append(each)
    return [_read_table(name, parts) for name, parts in objects.items()]


def _read_table(name: str, parts: Mapping[str, list[Any]]) -> Table:
    chains = parts.get("chain", [])
    hooks = {chain["name"]: chain["hook"] for chain in chains if "hook" in chain}
    sets = {f"@{each['name']}": {"set": each.get("elem", [])} for each in parts.get("set", ())}
    table = Table(name, {chain["hook"] for chain in chains if chain.get("policy") == "drop"})
    for rule in parts.get("rule", ()):
        statements = {key for statement in rule["expr"] for key in statement}
        if statements & _DROPS and statements <= _NO_CONDITION and rule["chain"] in hooks:
            table.closed_hooks.add(hooks[rule["chain"]])
        if "accept" in statements:
            _read_accept_rule(table, [each["match"] for each in rule["expr"] if "match" in each], sets)
    return table


def _read_accept_rule(table: Table, matches: list[Any], sets: Mapping[str, object]) -> None:
    positive = [each for each in matches if isinstance(each["left"], dict) and each["op"] in ("==", "in")]
    on_device = (each for each in positive if each["left"].get("meta", {}).get("key") in ("iif", "iifname"))
    devices = [name for each in on_device for name in _parse_devices(each["right"], sets)]
    if len(matches) == 1:
        table.accepted_on += [(each, "th", _ALL_PORTS) for each in devices]
    for match in positive:
        if (header := match["left"].get("payload", {})).get("field") == "dport":
            for ports in _parse_ports(match["right"], sets):
                table.accept(devices, header["protocol"], ports)


def _parse_devices(value: object, sets: Mapping[str, object]) -> list[str]:
    value = sets.get(str(value), value)
    return [*map(str, value.get("set", ()) if isinstance(value, dict) else [value])]


def _parse_ports(value: object, sets: Mapping[str, object]) -> Iterator[range]:
    match value:
        case int():
            yield range(value, value + 1)
        case {"range": [int(first), int(last)]}:
            yield range(first, last + 1)
        case {"set": list(members)}:
            for member in members:
                yield from _parse_ports(member, sets)
        case str():
            yield from _parse_ports(sets.get(value), sets)
