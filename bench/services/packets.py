"""Measures the BPF time per packet for traffic to Services.

The baselines are pod-to-pod packets, and a minimal BPF program (bpf/tests/minimal.c).

A wrapper (:mod:`.replay`) restores the frame before each run, and its median cost is subtracted.
Each round checks that its last run translated the frame as expected.
"""

from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from itertools import count
from pathlib import Path
from statistics import median
from typing import Final

from scapy.layers.inet import IP, TCP

from bench.beside import Subjects, former_ratios, paired
from bench.programs import CLIENT_PORT, PORTS, REPEAT, SHIPPED, compiled, prepare
from bench.report import Figure, summarize
from bench.services.population import numbered
from bench.services.replay import Replay, loaded_replay
from cilia.abi import maps
from cilia.contracts.services import ServicePort
from cilia.kernel.datapath.objects import OBJECTS_DIR, load
from cilia.kernel.datapath.programs import RunResult
from laboratory.datapath.edge import OWN_MAC, ROUTER_MAC, Edge, framed, wired
from laboratory.datapath.rig import NODE, TC_ACT_REDIRECT, A, B, Node, Pod, R, W, node
from laboratory.programs.former_tree import objects_of
from laboratory.rounds import Rounds, ratios
from laboratory.service_maps import WEB, service_view, set_services

End = tuple[str, int]
XDP_TX: Final = 3
CLIENT: Final = A.address, CLIENT_PORT
SERVER, BACKEND = ((B.address, port) for port in PORTS)
FRONTEND: Final = WEB.cluster_ips[0], 443
BASELINES: Final = {
    **{name: f"plain_{name}" for name in ("forward", "reply", "new")},
    **dict.fromkeys(("nodeport.tc", "nodeport.xdp", "nodeport.reply.tc", "nodeport.reply.xdp"), "minimal"),
}


def measure_packets(turns: Rounds, rounds: int, services: int, former: Path | None = None) -> Iterator[Figure]:
    """Measure in interleaved rounds among ``services`` services, beside a ``former`` tree."""
    with ExitStack() as stack:
        replay = stack.enter_context(loaded_replay())
        here, subjects = _of_objects(replay, OBJECTS_DIR, services, stack)
        beside = _of_objects(replay, objects_of(former), services, stack)[1] if former else {}
        gross = turns.take("packets", paired(subjects, beside) | _floors(replay, here, stack), rounds)
    overhead = gross.pop("replay")
    net = {name: [ns - median(overhead) for ns in each] for name, each in gross.items()}
    for name, samples in (net | {"replay": overhead}).items():
        yield summarize(f"services.{name}.ns", "ns", samples)
    for name, baseline in BASELINES.items():
        yield summarize(f"services.{name}.ratio", "ratio", ratios(net[name], net[baseline]))
    yield from former_ratios("services", net)


def _of_objects(replay: Replay, objects: Path, services: int, stack: ExitStack) -> tuple[Node, Subjects]:
    here = stack.enter_context(node(objects / "cilia.o", max_entries={}, variables=SHIPPED))
    edge = stack.enter_context(wired(has_overlay=False, objects=objects))
    return here, _of_pods(replay, here, services) | _of_node_port(replay, edge)


def _segment(source: End, destination: End, flags: str = "A", mac: bytes = ROUTER_MAC) -> bytes:
    tcp = TCP(sport=source[1], dport=destination[1], flags=flags, seq=int("S" not in flags), ack=int("A" in flags))
    return framed(bytes(IP(src=source[0], dst=destination[0], flags="DF") / tcp / bytes(10)), OWN_MAC, mac)


def _ends(frame: bytes) -> tuple[End, End]:
    packet = IP(frame[14:])
    return (packet.src, packet.sport), (packet.dst, packet.dport)


def _checked(result: RunResult, ends: tuple[End, End], action: int = TC_ACT_REDIRECT) -> float:
    assert (result.retval, _ends(result.packet)) == (action, ends), (result.retval, _ends(result.packet), ends)
    return result.duration_ns


def _of_pods(replay: Replay, here: Node, services: int) -> Subjects:
    prepare(here)
    used = service_view([B.address], ports=(ServicePort("", 6, FRONTEND[1], BACKEND[1]),))
    set_services(here.objects, used, *(each.view() for each in numbered(range(1, services), 1)))
    program, first_ports = here.objects.program("from_pod"), count(1024, REPEAT)

    def send(pod: Pod, ends: tuple[End, End], becomes: tuple[End, End], flags: str = "A", first_port: int = 0) -> float:
        frame = _segment(*ends, flags, pod.mac)
        with here.namespace.inside():
            return _checked(replay.run(program, frame, here.devices[pod.device], first_port=first_port), becomes)

    def begin(to: End, server: End) -> float:
        first = next(first_ports)
        duration_ns = send(A, (CLIENT, to), ((A.address, first + REPEAT - 1), server), "S", first)
        decided = {event.port[0] for batch in iter(here.events, []) for event in batch}
        assert decided >= set(range(first, first + REPEAT)), "not every run began a flow"
        return duration_ns

    subjects: Subjects = {}
    for prefix, to, server in (("plain_", SERVER, SERVER), ("", FRONTEND, BACKEND)):
        forward = partial(send, A, (CLIENT, to), (CLIENT, server))
        reply = partial(send, B, (server, CLIENT), (to, CLIENT))
        forward("S")
        reply("SA")
        forward()
        subjects |= {f"{prefix}forward": forward, f"{prefix}reply": reply, f"{prefix}new": partial(begin, to, server)}
    return subjects


def _of_node_port(replay: Replay, edge: Edge) -> Subjects:
    """Return both directions of a flow that SNAT takes to another node, by native routing."""
    edge.renew()
    here, port = edge.here, WEB.ports[0]
    set_services(here.objects, service_view([R.address]))
    outer = (W.address, CLIENT_PORT), (NODE, port.node_port)
    here.run("from_uplink", _segment(*outer, "S"), "uplink")
    ((_, flow),) = edge.flows.items()
    inner = (NODE, flow.inner.local_port), (R.address, int(port.target))
    here.run("from_uplink", _segment(*inner[::-1], "SA"), "uplink")
    here.run("from_uplink", _segment(*outer), "uplink")
    hooks = {"tc": (here.objects.program("from_uplink"), TC_ACT_REDIRECT), "xdp": (edge.xdp, XDP_TX)}

    def send(hook: str, ends: tuple[End, End], becomes: tuple[End, End]) -> float:
        program, action = hooks[hook]
        with here.namespace.inside():
            return _checked(replay.run(program, _segment(*ends), here.devices["uplink"], hook=hook), becomes, action)

    directions = {"nodeport": (outer, inner), "nodeport.reply": (inner[::-1], outer[::-1])}
    return {f"{name}.{hook}": partial(send, hook, *each) for name, each in directions.items() for hook in hooks}


def _floors(replay: Replay, here: Node, stack: ExitStack) -> Subjects:
    empty, minimal = (stack.enter_context(load(stack.enter_context(compiled(name)))) for name in ("empty", "minimal"))
    with minimal.map(maps.CT4) as flows:
        flows.update_many(here.flows.items())
    frame, nothing = _segment(CLIENT, SERVER), empty.program("empty")
    floor = minimal.program("minimal")
    floor.test_run(frame)  # it learns the flow
    return {
        "minimal": lambda: _checked(replay.run(floor, frame), (CLIENT, SERVER)),
        "replay": lambda: replay.run(nothing, frame).duration_ns - nothing.test_run(frame, repeat=REPEAT).duration_ns,
    }
