"""Generates a random simulation scenario from a seed: user actions, and faults of random length.

Many scenarios use only one or two kinds of fault, because a cluster that suffers all kinds all the
time never reaches the corner cases.
"""

from collections.abc import Callable, Iterator, Sequence
from itertools import chain, cycle
from random import Random
from typing import Final

from laboratory.simulation.cluster import BALANCER, BUS, KVSTORE, SERVICES
from laboratory.simulation.directory import WATCHER
from laboratory.simulation.world.faults import OFFLINE
from laboratory.simulation.world.history import Act

APPS: Final = ("a", "b", "c", "d")
POLICIES: Final = ("p1", "p2", "p3")
FILES: Final = ("f1", "f2")
"""Policies in the watched directory."""
MOVING: Final = "m1"
"""The policy whose denial moves between the ends of a flow."""
EXPOSED: Final = ("s1", "s2", "s3")
MAX_PODS: Final = 10
FIRST_PODS: Final = 4
"""Pods that are there from the beginning."""
MIN_PAUSE, MAX_PAUSE = 0.3, 6.0
"""Range of the mean interval between user actions, in seconds."""
QUICK_PAUSE: Final = 0.01
"""Mean interval between changes that do not wait for each other."""
MAX_ORDER_SECONDS: Final = 30.0
"""Maximum interval between two orders about encryption."""
MAX_FAULT_SECONDS: Final = 60.0
REBUILD: Final = "rebuild"
TABLES: Final = ("nodes", "pools", "prefixes", "endpoints", "addresses", "resolved", "services", "backends")

Fault = Callable[[Random, tuple[str, ...]], tuple[tuple[str, ...], tuple[str, ...]]]
"""Draws an act that begins a fault, and the one that ends it."""


def _process(begin: str, end: str) -> Fault:
    def draw(chance: Random, processes: tuple[str, ...]) -> tuple[tuple[str, ...], tuple[str, ...]]:
        name = chance.choice(processes)
        return (begin, name), (end, name)

    return draw


def _cut(chance: Random, processes: tuple[str, ...]) -> tuple[tuple[str, ...], tuple[str, ...]]:
    server = chance.choice((BUS, KVSTORE))
    client = chance.choice([name for name in processes if name not in (BUS, KVSTORE)])
    ends = chance.choice(((server, client), (client, server)))
    return ("cut", *ends), ("heal", *ends)


def _slow_disk(chance: Random, processes: tuple[str, ...]) -> tuple[tuple[str, ...], tuple[str, ...]]:
    return ("disk", f"{chance.uniform(0.05, 5):.2f}"), ("disk", "0")


def _node(begin: str, end: str) -> Fault:
    draw = _process(begin, end)
    return lambda chance, processes: draw(chance, tuple(name for name in processes if name.startswith("node")))


def _jump(chance: Random, processes: tuple[str, ...]) -> tuple[tuple[str, ...], tuple[str, ...]]:
    name, seconds = chance.choice(processes), chance.choice((-3600, -5, 5, 3600))
    return ("jump", name, str(seconds)), ("jump", name, str(-seconds))


FAULTS: Final[dict[str, Fault]] = {
    "kill": _process("kill", "start"),
    "stop": _process("stop", "start"),
    "freeze": _process("freeze", "thaw"),
    "cut": _cut,
    "disk": _slow_disk,
    "fill": lambda _chance, _processes: (("fill",), ("clear",)),
    "compact": lambda _chance, _processes: (("compact",), ("compact",)),
    "lose": lambda chance, _processes: (("lose", f"{chance.uniform(0.01, 0.5):.2f}"), ("lose", "0")),
    "stall": lambda chance, _processes: (("stall", chance.choice(TABLES)), ("lose", "0")),
    "jump": _jump,
    "backup": lambda _chance, _processes: (("backup",), ("restore",)),
    "offline-restore": lambda _chance, _processes: (("backup",), ("restore", OFFLINE)),
    "wipe": lambda _chance, _processes: (("wipe",), ("abandon",)),
    "offline-wipe": lambda _chance, _processes: (("wipe", OFFLINE), ("abandon",)),
    "dead-agent": _node("kill", "start"),
    "remove": _node("remove", "thaw"),
    "empty": lambda _chance, _processes: (("empty",), ("compact",)),
    REBUILD: lambda _chance, _processes: (("save",), (REBUILD,)),
}
LOSSES: Final = frozenset(("backup", "offline-restore", "wipe", "offline-wipe", "empty"))
"""Faults of an etcd that an admin runs. They do not occur together with rebuilds."""


def draw(seed: int, minutes: float, nodes: int, replicas: int, kinds: Sequence[str] = ()) -> tuple[Act, ...]:
    """Return a seed's history. Only odd seeds have Services, as loadbalancer replicas cost time.

    Half of the seeds use native routing, and every third seed switches encryption on and off.

    Args:
        kinds: The names of the faults to draw from. By default, the seed chooses them.
    """
    chance = Random(seed)
    names = tuple(f"node{number}" for number in range(1, nodes + 1))
    owners = [each for each in SERVICES if seed % 2 or each != BALANCER]
    services = tuple(f"{service}-{replica}" for service in owners for replica in range(1, replicas + 1))
    processes = (BUS, KVSTORE, WATCHER, *services, *names)
    seconds = minutes * 60
    exposures = _exposures(chance, seconds) if BALANCER in owners else ()
    routing = [Act(0.0, "native")] if seed // 2 % 2 else []
    orders = () if seed % 3 else _encryption(chance, seconds)
    acts = chain(
        routing,
        _people(chance, seconds, names),
        _faults(chance, seconds, processes, kinds),
        exposures,
        orders,
        _moves(chance, seconds),
    )
    return tuple(sorted(acts, key=_time))


def _time(act: Act) -> float:
    return act.at


def _people(chance: Random, seconds: float, nodes: tuple[str, ...]) -> Iterator[Act]:
    """Yield user actions that create, change and delete pods and policies."""
    pause, at, number = chance.uniform(MIN_PAUSE, MAX_PAUSE), 0.0, FIRST_PODS
    pods = [f"w{each}" for each in range(1, FIRST_PODS + 1)]
    yield from (Act(0.0, "pod", (chance.choice(nodes), pod, chance.choice(APPS))) for pod in pods)
    yield Act(0.0, "write", (FILES[0], _rule(chance)))
    while (at := at + chance.expovariate(1 / pause)) < seconds:
        kind = chance.choices(("pod", "gone", "relabel", "apply", "delete"), (5, 2, 2, 5, 1))[0]
        if kind == "pod" and len(pods) < MAX_PODS:
            number += 1
            pods.append(f"w{number}")
            yield Act(at, "pod", (chance.choice(nodes), pods[-1], chance.choice(APPS)))
        elif kind == "gone" and pods:
            yield Act(at, "gone", (pods.pop(chance.randrange(len(pods))),))
        elif kind == "relabel" and pods:
            yield Act(at, "relabel", (chance.choice(pods), chance.choice(APPS)))
        elif kind in ("apply", "delete"):
            name, rule = chance.choice((*POLICIES, *FILES)), (_rule(chance),) if kind == "apply" else ()
            yield Act(at, "write" if name in FILES else kind, (name, *rule))


def _rule(chance: Random) -> str:
    """Draw a rule that allows some apps, or one that denies them beside a broad allow."""
    entity = chance.choice(("", "", "", "cluster-", "cluster-", "all-"))
    peers = chance.sample(APPS, chance.randrange(bool(entity), len(APPS)))
    return f"{chance.choice(APPS)}{chance.choice('<>')}{entity}{','.join(sorted(peers))}"


def _moves(chance: Random, seconds: float) -> Iterator[Act]:
    """Yield changes that move a denial between a flow's ends, some of them in quick succession."""
    client, server = chance.choice(APPS), chance.choice(APPS)
    egress = (f"{client}>cluster-{server}", f"{client}>{chance.choice(APPS)}", f"{client}>all-")
    ingress = (f"{server}<cluster-{client}", f"{server}<{chance.choice(APPS)}", f"{server}<all-")
    pause, at, places = 2 * chance.uniform(MIN_PAUSE, MAX_PAUSE), 0.0, cycle((False, True))
    while (at := at + chance.expovariate(1 / chance.choice((pause, pause, QUICK_PAUSE)))) < seconds:
        denials, others = (egress, ingress) if next(places) else (ingress, egress)
        rules = [chance.choice(denials[:2]), *chance.choices(others, (1, 1, 6), k=chance.randrange(2))]
        yield Act(at, "apply", (MOVING, "+".join(rules)))


def _encryption(chance: Random, seconds: float) -> Iterator[Act]:
    """Yield orders that switch encryption on and off in turn."""
    at, states = 0.0, cycle(("on", "off"))
    while at < seconds:
        yield Act(at, "encrypt", (next(states),))
        at += chance.uniform(0.1, MAX_ORDER_SECONDS)


def _exposures(chance: Random, seconds: float) -> Iterator[Act]:
    """Yield user actions that create, change and delete Services."""
    pause, at = 2 * chance.uniform(MIN_PAUSE, MAX_PAUSE), 0.0
    while at < seconds:
        name, app, policy = chance.choice(EXPOSED), chance.choice(APPS), chance.choice(("Cluster", "Local"))
        yield Act(at, "expose", (name, app, policy)) if chance.randrange(4) else Act(at, "withdraw", (name,))
        at += chance.expovariate(1 / pause)


def _choose_faults(chance: Random) -> list[str]:
    others = [each for each in FAULTS if each != REBUILD]
    kinds = chance.sample(others, chance.choice((0, 1, 1, 2, 2, 3, len(others))))
    return [*kinds, REBUILD] if len(kinds) > 1 and LOSSES.isdisjoint(kinds) else kinds


def _faults(chance: Random, seconds: float, processes: tuple[str, ...], kinds: Sequence[str]) -> Iterator[Act]:
    """Yield faults of the kinds that this history has, and their ends."""
    kinds = kinds or _choose_faults(chance)
    pause, longest, at = chance.uniform(3, 40), chance.uniform(1, MAX_FAULT_SECONDS), 0.0
    while kinds and (at := at + chance.expovariate(1 / pause)) < seconds:
        kind, until = chance.choice(kinds), at + chance.uniform(0.1, longest)
        (begin, *words), (end, *others) = FAULTS[kind](chance, processes)
        yield Act(at, begin, tuple(words))
        yield Act(until, end, tuple(others))
        if kind == REBUILD and chance.randrange(3):
            absence, end_of_absence = chance.choice((_node("kill", "start"), _node("freeze", "thaw")))(
                chance, processes
            )
            yield Act(chance.uniform(at, until), absence[0], absence[1:])
            yield Act(until + chance.uniform(0.1, MAX_FAULT_SECONDS), end_of_absence[0], end_of_absence[1:])
        if kind == "dead-agent":
            alive = [name for name in processes if name.startswith("node") and name not in words]
            yield from _passing_pod(chance, chance.choice(alive), at, until)


def _passing_pod(chance: Random, node: str, at: float, until: float) -> Iterator[Act]:
    """Yield the life of a pod that belongs to every app in turn, so that it meets each denial."""
    name, step = f"x{round(at * 1000)}", (until - at) / (len(APPS) + 1)
    first, *later = chance.sample(APPS, len(APPS))
    yield Act(at + step, "pod", (node, name, first))
    yield from (Act(at + step * number, "relabel", (name, app)) for number, app in enumerate(later, 2))
    yield Act(until, "gone", (name,))
