"""Generates a random simulation scenario from a seed: user actions, and faults of random length.

Many scenarios use only one or two kinds of fault, because a cluster that suffers all kinds all the
time never reaches the corner cases.
"""

from collections.abc import Callable, Iterator
from itertools import chain
from random import Random
from typing import Final

from laboratory.simulation.cluster import BALANCER, BUS, KVSTORE, SERVICES
from laboratory.simulation.world.history import Act

APPS: Final = ("a", "b", "c", "d")
POLICIES: Final = ("p1", "p2", "p3")
EXPOSED: Final = ("s1", "s2", "s3")
MAX_PODS: Final = 10
FIRST_PODS: Final = 4
"""Pods that are there from the beginning."""
MIN_PAUSE, MAX_PAUSE = 0.3, 6.0
"""Range of the mean interval between user actions, in seconds."""
MAX_FAULT_SECONDS: Final = 60.0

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


def _removal(chance: Random, processes: tuple[str, ...]) -> tuple[tuple[str, ...], tuple[str, ...]]:
    node = chance.choice([name for name in processes if name.startswith("node")])
    return ("remove", node), ("thaw", node)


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
    "jump": _jump,
    "backup": lambda _chance, _processes: (("backup",), ("restore",)),
    "remove": _removal,
    "empty": lambda _chance, _processes: (("empty",), ("compact",)),
}


def draw(seed: int, minutes: float, nodes: int, replicas: int) -> tuple[Act, ...]:
    """Return a seed's history. Only odd seeds have Services, as loadbalancer replicas cost time."""
    chance = Random(seed)
    names = tuple(f"node{number}" for number in range(1, nodes + 1))
    owners = [each for each in SERVICES if seed % 2 or each != BALANCER]
    services = tuple(f"{service}-{replica}" for service in owners for replica in range(1, replicas + 1))
    processes = (BUS, KVSTORE, *services, *names)
    seconds = minutes * 60
    exposures = _exposures(chance, seconds) if BALANCER in owners else ()
    acts = chain(_people(chance, seconds, names), _faults(chance, seconds, processes), exposures)
    return tuple(sorted(acts, key=_time))


def _time(act: Act) -> float:
    return act.at


def _people(chance: Random, seconds: float, nodes: tuple[str, ...]) -> Iterator[Act]:
    """Yield user actions that create, change and delete pods and policies."""
    pause, at, number = chance.uniform(MIN_PAUSE, MAX_PAUSE), 0.0, FIRST_PODS
    pods = [f"w{each}" for each in range(1, FIRST_PODS + 1)]
    yield from (Act(0.0, "pod", (chance.choice(nodes), pod, chance.choice(APPS))) for pod in pods)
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
        elif kind == "apply":
            peers = chance.sample(APPS, chance.randrange(len(APPS)))
            yield Act(at, "apply", (chance.choice(POLICIES), f"{chance.choice(APPS)}<{','.join(sorted(peers))}"))
        elif kind == "delete":
            yield Act(at, "delete", (chance.choice(POLICIES),))


def _exposures(chance: Random, seconds: float) -> Iterator[Act]:
    """Yield user actions that create, change and delete Services."""
    pause, at = 2 * chance.uniform(MIN_PAUSE, MAX_PAUSE), 0.0
    while at < seconds:
        name, app, policy = chance.choice(EXPOSED), chance.choice(APPS), chance.choice(("Cluster", "Local"))
        yield Act(at, "expose", (name, app, policy)) if chance.randrange(4) else Act(at, "withdraw", (name,))
        at += chance.expovariate(1 / pause)


def _faults(chance: Random, seconds: float, processes: tuple[str, ...]) -> Iterator[Act]:
    """Yield faults of the kinds that this history has, and their ends."""
    kinds = chance.sample(list(FAULTS), chance.choice((0, 1, 1, 2, 2, 3, len(FAULTS))))
    pause, longest, at = chance.uniform(3, 40), chance.uniform(1, MAX_FAULT_SECONDS), 0.0
    while kinds and (at := at + chance.expovariate(1 / pause)) < seconds:
        (begin, *words), (end, *others) = FAULTS[chance.choice(kinds)](chance, processes)
        yield Act(at, begin, tuple(words))
        yield Act(at + chance.uniform(0.1, longest), end, tuple(others))
