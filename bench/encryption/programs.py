"""Measures the BPF time per packet between pods on two nodes, with and without encryption.

The packet belongs to an established flow. With encryption, it passes one more program,
from_wireguard. The time of WireGuard itself is not included.
"""

import socket
import struct
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from ipaddress import IPv4Address
from typing import Final

from bench.programs import ACK, CLIENT_PORT, SHIPPED, SYN, TCP, compiled, tcp
from bench.report import Figure, summarize
from cilia.contracts.encryption import DEFAULT_PORT
from cilia.kernel.datapath.objects import load
from laboratory.datapath import rig
from laboratory.datapath.rig import NODE, OTHER_NODE, TC_ACT_OK, TC_ACT_REDIRECT, TC_ACT_UNSPEC, A, R
from laboratory.rounds import Rounds, ratios

REPEAT: Final = 2000
PORT, VXLAN_PORT = 80, 8472
CLEAR: Final = SHIPPED | {
    "sender_identity": R.identity,
    "sender_node": int(IPv4Address(OTHER_NODE)),
    "overlay_mtu": 1390,
}
STRICT: Final = CLEAR | {"wireguard_port": DEFAULT_PORT, "encrypts": 1, "is_strict": 1}
Subjects = dict[str, Callable[[], float]]


def measure_programs(turns: Rounds, rounds: int) -> Iterator[Figure]:
    """Yield each program's time, and the ratio of the sums.

    Each run includes the time of the test loop, which an empty program shows. ``program.ratio``
    subtracts that time, and ``program.gross.ratio`` does not.
    """
    with ExitStack() as stack:
        file, packet = stack.enter_context(compiled("tunnelled")), tcp(A, R, CLIENT_PORT, PORT)
        empty = stack.enter_context(load(stack.enter_context(compiled("empty")))).program("empty")
        subjects: Subjects = {"empty": lambda: empty.test_run(packet, repeat=REPEAT).duration_ns}
        for side, variables in (("encrypted", STRICT), ("clear", CLEAR)):
            here = stack.enter_context(rig.node(file, variables=variables))
            subjects |= {f"{side}.{name}": each for name, each in _prepare_path(here).items()}
        samples = turns.take("programs", subjects, rounds)
    yield from (summarize(f"encryption.program.{name}.ns", "ns", values) for name, values in samples.items())
    for name, floors in (("program", samples["empty"]), ("program.gross", [0.0] * len(samples["empty"]))):
        sums = (_sum_rounds(samples, side, floors) for side in ("encrypted", "clear"))
        yield summarize(f"encryption.{name}.ratio", "ratio", ratios(*sums))


def _sum_rounds(samples: dict[str, list[float]], side: str, floors: list[float]) -> list[float]:
    programs = [values for name, values in samples.items() if name.startswith(side)]
    return [sum(values[at] - floor for values in programs) for at, floor in enumerate(floors)]


def _prepare_path(here: rig.Node) -> Subjects:
    """Establish a flow, and return the measurement of each program on its path."""
    rig.populate(here)
    here.allow(A, rig.EGRESS, R.identity, TCP, PORT)
    here.run("from_pod", tcp(A, R, CLIENT_PORT, PORT, SYN), "lxc1")
    here.run("keyed_from_overlay", tcp(R, A, PORT, CLIENT_PORT, SYN | ACK), "overlay")
    sent, received = tcp(A, R, CLIENT_PORT, PORT), tcp(R, A, PORT, CLIENT_PORT)
    encrypts = "encrypts" in here.variables
    port = DEFAULT_PORT if encrypts else VXLAN_PORT
    path = [
        ("from_pod", sent, "lxc1", TC_ACT_REDIRECT),
        ("keyed_to_overlay", sent, "overlay", TC_ACT_OK),
        ("to_uplink", _outer_frame(NODE, OTHER_NODE, port), "uplink", TC_ACT_UNSPEC),
        ("from_uplink", _outer_frame(OTHER_NODE, NODE, port), "uplink", TC_ACT_UNSPEC),
        *([("from_wireguard", received, "uplink", TC_ACT_UNSPEC)] if encrypts else []),
        ("keyed_from_overlay", received, "overlay", TC_ACT_REDIRECT),
    ]
    return {step[0].removeprefix("keyed_"): _runs(here, *step) for step in path}


def _runs(here: rig.Node, program: str, packet: bytes, device: str, action: int) -> Callable[[], float]:
    def measure() -> float:
        result = here.run(program, packet, device, REPEAT)
        if result.retval != action:
            raise RuntimeError(f"{program} returned {result.retval} instead of {action}, so it took another path")
        return result.duration_ns

    return measure


def _outer_frame(source: str, destination: str, port: int) -> bytes:
    ip = bytes.fromhex("450000800000000040110000") + socket.inet_aton(source) + socket.inet_aton(destination)
    return bytes(12) + b"\x08\x00" + ip + struct.pack("!4H", port, port, 108, 0) + bytes(100)
