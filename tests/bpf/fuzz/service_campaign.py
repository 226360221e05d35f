"""Fuzzes the data plane while Services change. Half of the frames belong to Service flows."""

import struct
from collections import Counter
from contextlib import closing
from random import Random
from typing import Final

from cilia.abi.enums import Hook
from cilia.contracts.services import Algorithm, Backend, BackendState, Balancing, ServicePort
from laboratory.datapath.rig import NODE, NODE6, W6, Node, W, reset
from laboratory.service_maps import HERE, service_view, set_services
from services.agent.base.address import ip_text
from services.agent.core.balancer.desired import build_entries
from services.agent.core.balancer.maps import ServiceMaps
from tests.bpf.fuzz import frames
from tests.bpf.fuzz.campaign import CHANGES, FRAMES_PER_WORLD, Difference, Shares, compare_frame, compare_one
from tests.bpf.fuzz.model import L4Address
from tests.bpf.fuzz.parsing import TCP, UDP
from tests.bpf.fuzz.service_model import Offer, ServiceModel
from tests.bpf.fuzz.worlds import World, as_number

TRANSLATED: Final = -1
"""Key under which frames that were translated are counted, too."""
ADDRESSES: Final = (W.address, NODE, W6.address, NODE6)
FRONTENDS: Final = [(address, port) for address in ADDRESSES for port in frames.LOW]


def speech_of(address: str) -> frames.Speech:
    return frames.SPEECH6 if ":" in address else frames.SPEECH4


class ServiceWorld(World):
    """A world with a service for each of FRONTENDS, most of the time."""

    model: ServiceModel

    def __init__(self, node: Node, random: Random, maps: ServiceMaps) -> None:
        super().__init__(node, random, ServiceModel)
        self._maps = maps
        for index in range(len(FRONTENDS)):
            self.offer(index)

    def change_something(self) -> None:
        self.model.standing.clear()
        if self._random.random() < 0.5:
            super().change_something()
        else:
            self.offer(self._random.randrange(len(FRONTENDS)))

    def offer(self, index: int) -> None:
        """Remove a service or give it another backend; the former one may go on terminating."""
        pick, (address, port) = self._random, FRONTENDS[index]
        former = self.model.offers.pop((as_number(address), port), Offer(None))
        if pick.random() < 0.15:
            self._maps.write({index + 1: None})
            return
        backend = as_number(pick.choice([each for each in speech_of(address).addresses if each not in ADDRESSES])), 80
        offer = Offer(
            backend if pick.random() < 0.85 else None, pick.choice((former.active, None)), pick.random() < 0.8
        )
        states = (offer.terminating, BackendState.TERMINATING), (offer.active, BackendState.ACTIVE)
        view = service_view(
            {ip_text(each[0]): Backend(1, state) for each, state in states if each},
            id=index + 1,
            cluster_ips=(address,),
            balancer_ips=(),
            ports=(ServicePort("tcp", TCP, port, 80), ServicePort("udp", UDP, port, 80)),
            balancing=Balancing(pick.choice(list(Algorithm)), 251, pick.randrange(2), rejects=offer.rejects),
        )
        assert not self._maps.write({index + 1: build_entries(view, HERE)}).refused
        self.model.offers[as_number(address), port] = offer

    def ends(self) -> tuple[L4Address, L4Address, int]:
        """Return sender, receiver and protocol of a packet that has to do with a service."""
        pick = self._random
        if self.model.backs and pick.random() < 0.7:
            client, frontend, seen, backend, protocol = pick.choice(list(self.model.backs.values()))
            ways = (client, frontend), (backend, seen), (seen, backend), (frontend, client)
            return *pick.choices(ways, (8, 6, 2, 1))[0], protocol
        address, port = pick.choice(FRONTENDS)
        client = as_number(pick.choice(speech_of(address).pods).address), pick.choice(frames.HIGH)
        return client, (as_number(address), port), pick.choice((TCP, TCP, UDP))


def frame_between(
    pick: Random, sender: L4Address, receiver: L4Address, protocol: int
) -> tuple[bytes, tuple[Hook, str]]:
    """Return a packet of a flow, or an error about one, and where it comes by."""
    source, destination = ip_text(sender[0]), ip_text(receiver[0])
    speech = speech_of(source)
    rest = frames.segment(pick, speech, protocol, is_reply=False)[4:]
    rest = rest[:2] + pick.choice((rest[2:4], b"ab")) + rest[4:] + bytes(4 * (protocol == UDP))
    if pick.random() < 0.9:
        packet = speech.packet(pick, source, destination, protocol, struct.pack(">HH", sender[1], receiver[1]) + rest)
    else:
        quoted = speech.packet(pick, destination, source, protocol, struct.pack(">HH", receiver[1], sender[1]) + rest)
        router = pick.choice((source, source, pick.choice(speech.addresses)))
        packet = speech.packet(pick, router, destination, speech.protocols[0], b"\3" + bytes(7) + quoted)
    pods = {pod.address: pod for pod in speech.pods}
    pod = pods.get(source) or pods[destination]
    return bytes(6) + pod.mac + speech.ethertype + packet, (
        Hook.FROM_POD if source in pods else Hook.TO_POD,
        pod.device,
    )


def run_with_services(node: Node, seed: int, packets: int, shares: Shares) -> Counter[int]:
    """Compare as :func:`~.campaign.run` does; of the entries only their number."""
    outcomes, pick = Counter[int](), Random(seed)
    try:
        with closing(ServiceMaps(node.objects)) as maps:
            for first in range(0, packets, FRAMES_PER_WORLD):
                reset(node)
                world = ServiceWorld(node, pick, maps)
                for index in range(first, min(packets, first + FRAMES_PER_WORLD)):
                    outcomes[compare_next(node, world, pick, shares, f"seed {seed}, frame {index}")] += 1
                outcomes[TRANSLATED] += world.model.translations
                entries, wanted = (
                    len(node.flows.items()) + len(node.flows6.items()),
                    len(world.model.flows) + len(world.model.fronts),
                )
                if entries != wanted:
                    raise Difference("entries", entries, wanted, f"seed {seed}, frames from {first}")
    finally:
        set_services(node.objects)
    return outcomes


def compare_next(node: Node, world: ServiceWorld, pick: Random, shares: Shares, where: str) -> int:
    if pick.random() < CHANGES:
        world.change()
    if pick.random() < 0.5:
        return compare_one(node, world.model, pick, shares, where)
    frame, place = frame_between(pick, *world.ends())
    return compare_frame(
        node, world.model, frames.broken(pick, frame) if pick.random() < shares.broken else frame, place, where
    )
