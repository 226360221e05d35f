"""Tests the BPF DNS caches with concurrent writers, when they are full, and after a pod's
deletion.
"""

import asyncio
import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from copy import copy
from threading import Barrier
from types import SimpleNamespace

from dns.message import make_query

from cilia.abi import maps
from services.agent.dns.subsystem import DnsSubsystem
from tests.bpf.datapath.rig import SIZES, node
from tests.bpf.dns.scene import dns_rule, open_scene, record, response, to_fqdns, wire


def test_two_cpus_lose_none_of_each_others_addresses():
    cpus, together = sorted(os.sched_getaffinity(0)), Barrier(2, timeout=60)
    with node(variables={"dns_address_sets": 32}) as made, open_scene(made, False) as scene:
        scene.enforce(dns_rule("*"))

        def learn(side):
            os.sched_setaffinity(0, {cpus[-side]})
            query, counts = make_query("a.test", "A"), []
            answer = wire(response(query, record("a.test", *map(scene.address, range(side, 240, 2)))))
            for _ in range(100):
                scene.ask(query, 4000 + side)
                together.wait()
                is_delivered = scene.answer(answer, 4000 + side) == answer
                together.wait()
                counts.append((is_delivered, len(scene.records())))
                if together.wait():
                    scene.forget()
                together.wait()
            return set(counts)

        with ThreadPoolExecutor(2) as pool:
            assert list(pool.map(learn, (0, 1))) == [{(True, 240)}] * 2


def test_the_agent_warns_of_full_maps_and_frees_the_room_of_deleted_pods():
    with node(max_entries=SIZES | {maps.DNS_NAMES.name: 1}) as made, open_scene(made, False) as first:
        second, pods = copy(first), {made.devices["lxc1"], made.devices["lxc2"]}
        second.client = first.neighbour
        kernel = SimpleNamespace(objects=made.objects, readers=SimpleNamespace(run=asyncio.to_thread))
        with closing(DnsSubsystem(kernel, lambda: pods)) as subsystem:
            for scene, fits in ((first, True), (second, False)):
                scene.enforce(dns_rule("*"), to_fqdns("a.test"))
                assert scene.look_up("a.test", record("a.test", scene.address(1))) == fits
            asyncio.run(subsystem.sweep())
            assert "raise dns.pods" in next(iter(subsystem.warnings()))
            assert first.connects(1)
            assert subsystem.map_entries()[maps.DNS_NAMES.name]() == 1
            pods.remove(made.devices["lxc1"])
            asyncio.run(subsystem.sweep())
            assert (first.caches.pods(), list(subsystem.warnings())) == (pods, [])
            second.learn("a.test", 1)
