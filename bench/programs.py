"""Times the BPF programs per packet with BPF_PROG_TEST_RUN, against an empty and a minimal program.

Only the measurement ``drop_flood`` limits the rate of flow events, as the agent does by default.
The kernel reuses the rewritten packet for the next repetition. The masquerading measurement
therefore uses two NAT entries that swap two ports of a pod, so that each repetition rewrites the
packet.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from bench.beside import Subjects, former_ratios, paired
from bench.report import Figure, summarize
from cilia.abi import maps
from cilia.abi.enums import PolicyShape
from cilia.abi.structs import NatEntry, NatKey
from cilia.kernel.datapath.clock import TICKS_PER_SECOND
from cilia.kernel.datapath.features import reads_kernel_context
from cilia.kernel.datapath.objects import load, read_variables
from laboratory.datapath.rig import EGRESS, INGRESS, A, B, Node, Pod, W, mapped, node, populate
from laboratory.rounds import Rounds, ratios
from tools.build import ROOT, compile_bpf

REPEAT: Final = 200
FLOWS: Final = 100_000
"""Number of flows in the map, as in bpf/tests/flows.c."""
COLD_REPEAT: Final = 5000
TCP: Final = 6
SYN, ACK = 0x02, 0x10
CLIENT_PORT: Final = 40_000
OTHER_PORT: Final = CLIENT_PORT + 1
PORTS: Final = (80, 81)
"""The server's ports. Two are needed because FLOWS exceeds the number of source ports."""
DENIED: Final = 82
UNLIMITED: Final = 1_000_000
LIMITS: Final = {"event_rate": 500, "event_burst": 2000, "node_event_rate": 4000, "node_event_burst": 16000}
"""The agent's default rate limits for events."""
SHIPPED: Final = {
    "ticks_per_second": TICKS_PER_SECOND,
    "trace_ticks": 5 * TICKS_PER_SECOND,
    "masquerades": 1,
    "reads_offload": reads_kernel_context(),
    "event_rate": UNLIMITED,
    "event_burst": 4 * UNLIMITED,
    "node_event_rate": UNLIMITED,
    "node_event_burst": 4 * UNLIMITED,
}
"""The agent's configuration, but with event rate limits that no run reaches."""
BESIDE_MINIMAL: Final = (
    "forward",
    "reply",
    "new",
    "new_scattered",
    "new_alone",
    "drop",
    "drop_new",
    "drop_flood",
    "snat",
)
"""Figures that are also reported as a ratio to the minimal program."""


def tcp(source: Pod, destination: Pod, source_port: int, destination_port: int, flags: int = ACK) -> bytes:
    """Return a TCP segment with 10 bytes of payload."""
    addresses = bytes(int(part) for part in f"{source.address}.{destination.address}".split("."))
    ports = source_port.to_bytes(2, "big") + destination_port.to_bytes(2, "big")
    ethernet = bytes(6) + source.mac + b"\x08\x00"
    ip = bytes.fromhex("45000032000040004006") + bytes(2) + addresses
    return ethernet + ip + ports + bytes(8) + bytes((0x50, flags)) + bytes(6) + bytes(10)


@contextmanager
def compiled(name: str, tree: Path = ROOT) -> Iterator[Path]:
    """Compile a program of bpf/tests, from this source tree or another."""
    with TemporaryDirectory() as scratch:
        target = Path(scratch) / f"{name}.o"
        compile_bpf(tree / f"bpf/tests/{name}.c", target, tree)
        yield target


def prepare(here: Node) -> None:
    """Let A reach B's ports, by a rule on each side, and the world."""
    populate(here)
    for port in PORTS:
        here.allow(A, EGRESS, B.identity, TCP, port)
        here.allow(B, INGRESS, A.identity, TCP, port)
    here.allow(A, EGRESS, W.identity, TCP, PORTS[0])
    for pod in (A, B):
        here.realise(pod.slot, shapes=1 << PolicyShape.PORT, named_only=0b11)  # as the agent has it for such entries


def map_to_itself(here: Node) -> bytes:
    """Add NAT entries that turn two of pod A's flows into each other; return a packet of one."""
    ports = CLIENT_PORT, OTHER_PORT
    for own, outside in (ports, ports[::-1]):
        key = NatKey(mapped(W.address), mapped(A.address), PORTS[0], own, TCP, 0)
        here.nat.update(key, NatEntry(0, 0, 0, 0, outside, mapped(A.address), 0))
        here.nat.update(key._replace(local_port=outside, is_reply=1), NatEntry(0, 0, 0, 0, own, mapped(A.address), 0))
    here.own(A.address)  # the programs remove a mapping to an address that the node does not have
    packet = tcp(A, W, CLIENT_PORT, PORTS[0])
    once, twice = (here.run("to_uplink", packet, "uplink", repeat).packet for repeat in (1, 2))
    if once == packet or twice != packet:
        raise RuntimeError("the packet does not use the prepared NAT mappings, so another path would be measured")
    return packet


def subjects(tree: Path, stack: ExitStack) -> tuple[Node, Subjects]:
    """Load the programs of a source tree. Return a node with one flow, and the measurements."""
    file = stack.enter_context(compiled("flows", tree))
    # Releases up to format version 2 cached allowed verdicts.
    no_cache = dict.fromkeys(read_variables(file).keys() & {"precedent_ticks"}, 0)
    here = stack.enter_context(node(file, max_entries={}, variables=SHIPPED))
    limited = stack.enter_context(node(file, variables=SHIPPED | LIMITS))
    uncached = stack.enter_context(node(file, max_entries={}, variables=SHIPPED | no_cache))
    scattered = stack.enter_context(node(file, max_entries={}, variables=SHIPPED))
    masquerading = stack.enter_context(node(file, max_entries={}, variables=SHIPPED))
    for each in (here, limited, uncached, scattered, masquerading):
        prepare(each)
    forward, reply = tcp(A, B, CLIENT_PORT, PORTS[0]), tcp(B, A, PORTS[0], CLIENT_PORT)
    first, denied = (tcp(A, B, CLIENT_PORT, port, SYN) for port in (PORTS[0], DENIED))
    here.run("from_pod", first, "lxc1")
    here.run("from_pod", tcp(B, A, PORTS[0], CLIENT_PORT, SYN | ACK), "lxc2")
    limited.run("from_pod", denied, "lxc1", 2 * LIMITS["event_burst"])
    return here, {
        "forward": runs(here, "from_pod", "lxc1", forward),
        "reply": runs(here, "from_pod", "lxc2", reply),
        "new": runs(here, "first_from_pod", "lxc1", first),
        "new_scattered": runs(scattered, "scattered_from_pod", "lxc1", first),
        "new_alone": runs(uncached, "scattered_from_pod", "lxc1", first),
        "drop": runs(here, "from_pod", "lxc1", denied),
        "drop_new": runs(here, "scattered_from_pod", "lxc1", denied),
        "drop_flood": runs(limited, "from_pod", "lxc1", denied),
        "snat": runs(masquerading, "to_uplink", "uplink", map_to_itself(masquerading)),
    }


def floors(here: Node, stack: ExitStack) -> Subjects:
    """Return the measurements of the empty program, and of the minimal one on the node's flow."""
    empty, minimal = (stack.enter_context(load(stack.enter_context(compiled(n)))) for n in ("empty", "minimal"))
    forward, nothing, floor = tcp(A, B, CLIENT_PORT, PORTS[0]), empty.program("empty"), minimal.program("minimal")
    with minimal.map(maps.CT4) as flows:
        flows.update(*here.flow())
    floor.test_run(forward)  # it learns the flow
    return {
        "empty": lambda: nothing.test_run(forward, repeat=REPEAT).duration_ns,
        "minimal": lambda: floor.test_run(forward, repeat=REPEAT).duration_ns,
    }


def among_many(here: Node) -> Subjects:
    """Create FLOWS flows, and return measurements that visit them in random order."""
    packet = tcp(A, B, CLIENT_PORT, PORTS[0])
    here.run("scattered_from_pod", tcp(A, B, CLIENT_PORT, PORTS[0], SYN), "lxc1", FLOWS)
    here.run("random_minimal", packet, "lxc1", 10 * FLOWS)  # it learns them
    return {
        "minimal_cold": runs(here, "random_minimal", "lxc1", packet, COLD_REPEAT),
        "forward_cold": runs(here, "random_from_pod", "lxc1", packet, COLD_REPEAT),
    }


def runs(here: Node, program: str, device: str, packet: bytes, repeat: int = REPEAT) -> Callable[[], float]:
    """Return a function that times a program on a packet, and then drains the event ring."""

    def measure() -> float:
        duration_ns = here.run(program, packet, device, repeat).duration_ns
        while here.events():
            pass
        return duration_ns

    return measure


def measure_programs(rounds: int, turns: Rounds | None = None, former: Path | None = None) -> Iterator[Figure]:
    """Measure every program in interleaved rounds, beside those of a ``former`` source tree."""
    turns = turns or Rounds()
    with ExitStack() as stack:
        here, measured = subjects(ROOT, stack)
        beside = subjects(former, stack)[1] if former else {}
        samples = turns.take("programs", floors(here, stack) | paired(measured, beside), rounds)
        yield from means(samples)
        for name in BESIDE_MINIMAL:
            yield summarize(f"datapath.{name}.ratio", "ratio", ratios(samples[name], samples["minimal"]))
        yield from former_ratios("datapath", samples)
        cold = turns.take("programs among many flows", among_many(here), rounds)
        yield from means(cold)
        yield summarize("datapath.cold.ratio", "ratio", ratios(cold["forward_cold"], cold["minimal_cold"]))


def means(samples: Mapping[str, list[float]]) -> Iterator[Figure]:
    """Return the time of each subject."""
    return (summarize(f"datapath.{name}.ns", "ns", values) for name, values in samples.items())
