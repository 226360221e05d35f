"""Tests the BPF DNS caches with concurrent writers, when they are full, and after a pod's
deletion.
"""

import asyncio
import os
from concurrent.futures import ThreadPoolExecutor
from copy import copy
from threading import Barrier

from dns.message import make_query

from cilia.abi import maps
from cilia.abi.enums import DnsOutcome
from cilia.abi.structs import DnsCache, DnsSetKey
from laboratory.datapath.rig import SIZES, node
from laboratory.dns.scene import DNS_PROGRAMS, dns_rule, open_scene, record, response, to_fqdns, wire


def test_concurrent_dns_learning_on_two_cpus_loses_no_addresses():
    cpus, together = sorted(os.sched_getaffinity(0)), Barrier(2, timeout=60)
    with node(variables={"dns_address_sets": 32}, programs=DNS_PROGRAMS) as made, open_scene(made, False) as scene:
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


def test_agent_warns_of_full_dns_maps_and_frees_entries_of_deleted_pods():
    with (
        node(max_entries=SIZES | {maps.DNS_NAMES.name: 1}, programs=DNS_PROGRAMS) as made,
        open_scene(made, False) as first,
    ):
        second = copy(first)
        second.client = first.neighbour
        pods = [first.endpoint(), second.endpoint()]
        with first.agent(pods) as (subsystem, _):
            for scene, fits in ((first, True), (second, False)):
                scene.enforce(dns_rule("*"), to_fqdns("a.test"))
                assert scene.look_up("a.test", record("a.test", scene.address(1))) == fits
            asyncio.run(subsystem.sweep())
            assert "raise dns.pods" in next(iter(subsystem.warnings()))
            assert first.connects(1)
            assert subsystem.map_entries()[maps.DNS_NAMES.name]() == 1
            del pods[0]
            asyncio.run(subsystem.sweep())
            assert (first.caches.pods(), list(subsystem.warnings())) == ({pods[0].ifindex}, [])
            second.learn("a.test", 1)


def limit_cache(scene, name_sets, address_sets):
    with scene.node.objects.map(maps.DNS_CACHES) as caches:
        caches.update(DnsSetKey(scene.endpoint().ifindex, 0, 1), DnsCache(name_sets, address_sets))


def test_dns_cache_keeps_hundreds_of_names_per_ip(scene):
    scene.enforce(dns_rule("*"), to_fqdns("n0.test"), to_fqdns("n299.test", port=80))
    for number in [*range(300), 299]:
        scene.learn(f"n{number}.test", 1, 2, ttl=3600)
    assert all(scene.connects(number, port) for number in (1, 2) for port in (443, 80))
    assert len(scene.listing(address=scene.address(1)).records) == 300


def test_dns_cache_evicts_only_over_quota_and_reports_eviction(scene):
    limit_cache(scene, 6, 7)  # 84 names and 168 addresses
    scene.enforce(dns_rule("*"), to_fqdns("*.test"))
    with scene.agent() as (subsystem, _):
        for number in range(84):
            scene.learn(f"n{number}.test", 2 * number, 2 * number + 1)
        assert (len(scene.records()), scene.listing().evictions, [*subsystem.warnings()]) == (168, (), [])
        scene.pass_time(0)
        with scene.counting(DnsOutcome.EVICTED):
            scene.learn("more.test", 200)
        assert [each.setting for each in scene.listing().evictions] == ["dns.pod_names"]
        (warning,) = subsystem.warnings()
        assert ("shop/web" in warning, "raise dns.pod_names" in warning) == (True, True)
    assert all(map(scene.connects, range(160, 168)))


def test_expired_dns_records_are_replaced_without_eviction(scene):
    limit_cache(scene, 3, 2)
    scene.enforce(dns_rule("*"), to_fqdns("*.test"))
    scene.learn("db.test", 1, ttl=3600)
    with scene.counting(DnsOutcome.EVICTED, 0):
        for first in (100, 200):
            for number in range(first, first + 41):
                scene.learn(f"n{number}.test", number)
            scene.pass_time(100)
    assert scene.connects(1)


def test_dns_lookup_flood_does_not_evict_cached_name_in_use(scene):
    limit_cache(scene, 16, 10)
    scene.enforce(dns_rule("*"), to_fqdns("*.test"))
    scene.learn("db.test", 1)
    assert scene.connects(1)
    for number in range(2, 400):
        scene.learn(f"n{number}.test", 1, number)
    assert "db.test" in {each.name for each in scene.records()}
    assert scene.connects(399)
