"""Tests the classification of pods and the fail-over, with the real programs and probes."""

import asyncio
import socket
import time
from ipaddress import ip_network
from unittest.mock import Mock

import pytest
from msgspec.structs import replace
from scapy.layers.inet import TCP
from scapy.layers.l2 import Ether

from cilia.abi import maps
from cilia.abi.enums import DropReason
from cilia.contracts.tables import PrefixRow
from cilia.kernel.datapath.objects import OBJECTS_DIR, LoadOptions, load
from laboratory.datapath import rig
from laboratory.datapath.packets import sent, udp
from services.agent.base.datapath.loader.datapath import EGRESS_PATH_ENTRIES, unpin_egress_rules
from services.agent.core.endpoint.store import Endpoints
from services.agent.features.egress.source import failover
from services.agent.features.egress.source.failover import build_keepalive
from services.agent.features.egress.source.wire import Wire
from tests.bpf.egress_source.site import GROUP, MAX_RULES, SECONDS, listed_policy, policy, record_of, until

NO_GATEWAY = DropReason.NO_EGRESS_GATEWAY
ipv4_only = pytest.mark.parametrize("scene", ["IPv4"], indirect=True)


def replace_client(site, endpoint, app="web"):
    site.pods.put(record_of(pod := site.client._replace(id=endpoint), app))
    site.node.add_pod(pod)
    site.node.renew(pod.address)


async def test_new_pod_reaches_only_the_cluster_until_policies_are_complete(site, scene):
    assert site.way() == "direct", "a pod that ran before the feature was turned on"
    await site.apply(is_complete=False)
    replace_client(site, 9)
    assert (site.way("A"), site.way(port=1, to=scene.neighbour)) == (NO_GATEWAY, "direct")
    await site.apply(policy("one"))
    assert site.way("A") == "one"


@ipv4_only
async def test_first_packet_of_new_pod_waits_for_no_loop_and_no_probe(site):
    site.publish(policy("one", "two"))
    replace_client(site, 9)
    assert site.way() == "one"


@ipv4_only
async def test_relabelled_pod_changes_its_rules_together_with_its_identity(site):
    await site.apply(policy("one"))
    site.pods.put(record_of(relabelled := site.client._replace(identity=2000), "db"))
    await site.apply(policy("one"))
    assert (site.way(), site.report().endpoints) == ("one", 1)
    site.node.add_pod(relabelled)
    site.node.renew(relabelled.address)
    assert (site.way("A"), site.way(port=1)) == ("one", "direct")


@ipv4_only
async def test_label_selects_a_pod_before_it_is_part_of_the_identity(site):
    await site.apply(policy("one"))
    site.pods.put(replace(record_of(site.client), ignored_labels=("k8s:app=web",)))
    assert site.way() == "one"


async def test_failover_to_another_address_resets_tcp_and_moves_udp(site):
    await site.apply(policy("one", "two"))
    datagram = udp(site.client, site.server, 7, 7)
    assert (site.way(), site.way_of(datagram)) == ("one", "one")
    await site.fail("one")
    assert (site.way("A"), site.way_of(datagram), site.way(port=1)) == ("reset", "two", "two")
    await site.fail()
    assert (site.way("A", 1), site.way(port=2)) == ("two", "one")


@pytest.mark.parametrize("announce", ["", "l2"])
async def test_pod_uses_another_entry_of_the_list_while_its_own_has_no_gateway(site, announce):
    await site.apply(listed_policy(announce=announce))
    datagram = udp(site.client, site.server, 7, 7)
    assert (site.way(), site.way_of(datagram)) == ("one", "one")
    await site.fail("one")
    assert (site.way("A"), site.way_of(datagram), site.way(port=1)) == ("reset", "two", "two")
    assert not [*site.agent.warnings()]
    assert {each.gateway: each.is_spare for each in site.report().used.values()} == {"": True, "two": False}
    await site.stop()
    site.start()
    await site.apply(listed_policy(announce=announce), is_complete=False)
    assert (site.way("A", 1), site.way(port=2)) == ("two", "two")
    await site.fail()
    assert (site.way("A", 1), site.way(port=3)) == ("two", "one")
    await site.fail("one", "two")
    assert site.way(port=4) == NO_GATEWAY
    assert len([*site.agent.warnings()]) == 1


@ipv4_only
async def test_new_flows_avoid_an_entry_whose_only_node_is_drained(site):
    await site.apply(listed_policy())
    assert site.way() == "one"
    await site.apply(listed_policy(draining="one"))
    assert (site.way("A"), site.way(port=1)) == ("one", "two")


@ipv4_only
async def test_without_any_gateway_new_flows_are_dropped_and_old_ones_wait(site):
    await site.apply(policy("one", "two"))
    assert site.way() == "one"
    await site.fail("one", "two")
    assert (site.way("A"), site.way(port=1)) == ("one", NO_GATEWAY)
    assert "partner drops new flows" in "".join(site.agent.warnings())
    await site.apply(policy())
    assert site.way(port=1) == NO_GATEWAY


@ipv4_only
@pytest.mark.parametrize(("announce", "drained", "removed"), [("", "one", "reset"), ("l2", "two", "one")])
async def test_connection_leaves_drained_or_removed_gateway_only_with_its_address(site, announce, drained, removed):
    await site.apply(policy("one", "two", announce=announce))
    assert site.way() == "one"
    await site.apply(policy("one", "two", announce=announce, draining="one"))
    assert (site.way("A"), site.way(port=1)) == (drained, "two")
    await site.apply(policy("one", announce=announce, draining="one"))
    assert site.way("A", 1) == removed
    await site.apply()
    assert (site.way("A"), site.way(port=2)) == ("reset", "direct")


@ipv4_only
async def test_restart_without_control_plane_keeps_state_and_still_fails_over(site):
    server = rig.Pod("198.51.100.9", rig.WORLD)
    site.prefixes.rows.return_value = {f"{server.address}/32": PrefixRow(1 << 24, is_api_server=True)}
    site.prefixes.complete = True
    await until(lambda: site.prefixes.rows.called)
    await site.apply(policy("one", "two"))
    await site.fail("one")
    assert site.way() == "two"
    await site.stop()
    site.start()
    assert site.way(port=1) == "two"
    await site.apply(policy("one", "two"), is_complete=False)
    assert (site.way("A"), site.way(port=2), site.way(port=3, to=server)) == ("two", "two", "direct")
    await site.fail("two")
    assert site.way(port=4) == "one"


@ipv4_only
async def test_running_pod_keeps_its_saved_policy_if_the_agent_starts_with_empty_maps(site):
    await site.stop()
    for layout in (maps.EGRESS_RULES, maps.EGRESS_PATHS):
        with site.node.objects.map(layout) as table:
            rig.empty(table)
    site.start(policy("one"))
    assert site.way() == "one"


@ipv4_only
async def test_pod_whose_rules_do_not_fit_cannot_leave(site):
    many = tuple(map(str, ip_network("198.18.0.0/24")))[:MAX_RULES]
    site.publish(policy("one", excluded=many))
    await until(lambda: "shop/pod1 cannot leave the cluster" in "".join(site.report().obstacles))
    assert site.way() == NO_GATEWAY
    await site.apply(policy("one"))
    assert site.way() == "one"


@ipv4_only
async def test_deleted_pod_leaves_no_rules_and_emptied_maps_are_repaired(site):
    await site.apply(policy("one"))
    count = site.agent.map_entries()[maps.EGRESS_RULES.name]
    before, pod = count(), record_of(rig.B._replace(id=9))
    site.pods.put(pod)
    site.pods.put(replace(pod, disconnecting=True))
    await until(lambda: count() == before)
    for layout in (maps.EGRESS_RULES, maps.EGRESS_PATHS):
        with site.node.objects.map(layout) as table:
            rig.empty(table)
    assert [bool((await site.agent.check_drift())[0].differences) for _ in range(2)] == [True, False]
    assert site.way() == "one"


@ipv4_only
async def test_policies_share_the_probes_of_a_gateway_and_still_fail_over_alone_or_together(site, monkeypatch):
    base, rounds, probe = policy("one", "two", destinations=("0.0.0.0/0",)), [], Wire.probe
    monkeypatch.setattr(Wire, "probe", lambda wire, targets: rounds.append(len(targets)) or probe(wire, targets))
    await site.apply(*(replace(base, name=f"p{n}", groups=(replace(base.groups[0], id=GROUP + n),)) for n in range(9)))
    await until(lambda: len(rounds) > 100 and rounds[-20:] == [2] * 20)

    def gateways():
        return [each.gateway for _, each in sorted(site.report().used.items())]

    site.unserved = {("one", GROUP)}
    await until(lambda: gateways() == ["two"] + ["one"] * 8)
    await site.fail("one")
    assert gateways() == ["two"] * 9
    site.dead = site.unserved = set()
    await until(lambda: gateways() == ["one"] * 9)


@ipv4_only
async def test_node_stops_probing_when_its_last_selected_pod_is_deleted(site, monkeypatch):
    await site.stop()
    site.pods = Endpoints()
    site.start()
    site.pods.put(pod := record_of(rig.B._replace(id=9)))
    await site.apply(policy("one", "two"))
    assert site.report().used
    site.pods.put(replace(pod, disconnecting=True))
    await until(lambda: not site.report().used)
    monkeypatch.setattr(Wire, "probe", probe := Mock(return_value=[]))
    await asyncio.sleep(20 * failover.PROBE_SECONDS)
    assert not probe.called


@ipv4_only
async def test_stalled_agent_keeps_its_gateway(site):
    await site.apply(policy("one", "two"))
    for port in range(1, 13):
        asyncio.get_running_loop().call_soon(time.sleep, 6 * failover.PROBE_SECONDS)
        await asyncio.sleep(0)
        assert site.way(port=port) == "one"


@pytest.mark.usefixtures("network")
@pytest.mark.parametrize("was_on", [False, True])
def test_agent_without_the_feature_discards_only_maps_that_were_in_use(pins, was_on):
    sizes = rig.SIZES | ({maps.EGRESS_PATHS.name: EGRESS_PATH_ENTRIES} if was_on else {})
    load(OBJECTS_DIR / "cilia.o", LoadOptions(max_entries=sizes, pin_directory=pins, programs={"read_clock"})).close()
    unpin_egress_rules(pins)
    assert len([*pins.glob("cilia_egress_*")]) == (0 if was_on else 2)


async def test_keepalive_is_a_valid_segment_just_below_the_window(site):
    assert site.way("A") == "direct"
    flow = site.node.flow6() if site.family == 6 else site.node.flow()
    segment = TCP(sport=80, dport=40000, flags="A", seq=0xFFFF_FFFF, window=0xFFFF)
    wanted = sent(site.server, site.client, segment, b"", **{"id": 0} if site.family == 4 else {})
    assert build_keepalive(*flow) == bytes(Ether(wanted))[12:]


@ipv4_only
async def test_socket_that_only_waits_for_data_is_reset_when_its_gateway_fails(site):
    await site.apply(policy("one", "two"))
    with site.network.pod.inside():
        client = socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    with client:
        client.connect_ex((rig.W.address, 80))
        await until(lambda: site.received)
        gateway, syn = site.received[0]
        site.inject(sent(rig.W, rig.B, TCP(sport=80, dport=syn.sport, flags="SA", ack=syn.seq + 1), b""))
        await until(lambda: site.received[-1][1][TCP].flags == "A")
        await site.fail(gateway)
        with pytest.raises(ConnectionResetError):
            await asyncio.wait_for(asyncio.get_running_loop().sock_recv(client, 1), SECONDS)
