"""Tests the BPF part of HTTP and TLS rules: selecting an Envoy listener, redirection and resets."""

import time
from contextlib import closing
from zlib import crc32

import pytest
from msgspec.structs import replace
from scapy.layers.inet import TCP
from scapy.layers.l2 import Ether

from cilia.abi import maps
from cilia.abi.enums import MoveState, ProxyLink
from cilia.abi.structs import HandshakeKey, HttpProxy, ProxyUser
from cilia.contracts.layer7 import HttpRule, Layer7, Layer7Rule, SecretRef, TlsContext, Unmatched
from cilia.contracts.tables import PROXY_PROTOCOL, PolicyEntry, PolicyKey
from cilia.kernel.datapath.programs import skb_context
from laboratory.datapath.packets import tcp
from laboratory.datapath.rig import TC_ACT_SHOT, WORLD, Pod, mapped
from laboratory.dns.scene import ALLOW, DENY, dns_rule, plain, to_fqdns
from services.agent.core.policy.automaton_maps import AutomatonMaps
from services.agent.features.proxy.listeners import ListenerTable
from services.agent.features.proxy.names import find_combinations, name_lists
from services.agent.features.proxy.overlaps import ListenerVariants

MAC, LINK, OWN_NETNS = bytes.fromhex("02dd00000002"), "uplink", 0xFFFF_FFFF


def rule(path, *fqdns, peers=0):
    return Layer7Rule(7, peers or crc32(repr(fqdns).encode()), (HttpRule(path=path),), fqdns=fqdns)


class Envoy:
    def __init__(self, scene):
        self.scene, self.table = scene, ListenerTable()

    def entries(self, *rules, egress=True, needs_authentication=False, moves_peers=False):
        policy = Layer7(rules)
        entries = {PolicyKey(egress, 0, PROXY_PROTOCOL, 80, 16): PolicyEntry(needs_authentication, 0, 7, layer7=policy)}
        lists = name_lists(policy)
        twins = dict.fromkeys(entries, ListenerVariants.RESTRICTED | ListenerVariants.OPEN)
        redirects = self.table.assign(1, entries, {lists: find_combinations(lists)}, twins, moves_peers=moves_peers)
        with closing(AutomatonMaps(self.scene.node.objects)) as automata:
            for each in redirects.automata.items():
                automata.write(*each)
        return redirects.entries

    def fate(self, client, server, flags="A", port=40000):
        frame = self.scene.run(tcp(client, server, port, 80, flags), client)
        if not frame:
            return "dropped"
        return "reset" if Ether(frame)[TCP].flags.R else "envoy" if frame[:6] == MAC else "direct"

    def send(self, frame):
        """Run a frame of Envoy, again as the pod's if the programs say so. Return what leaves."""
        node = self.scene.node
        ran = node.run("from_pod", frame, LINK)
        if mark := int.from_bytes(ran.context[8:12], "little"):
            with node.namespace.inside():
                context = skb_context(ifindex=node.devices[self.scene.client.device], mark=mark)
                ran = node.objects.program("from_pod").test_run(ran.packet, context)
        return None if ran.retval == TC_ACT_SHOT else ran.packet

    def answer_move(self, state, **fields):
        """Answer the only request as cilia-proxy does, and return the listener that it names."""
        with self.scene.node.objects.map(maps.PROXY_MOVES) as moves:
            ((key, move),) = moves.items()
            moves.update(key, move._replace(state=state, **fields))
        return move.listener

    def forget_moves(self):
        with self.scene.node.objects.map(maps.PROXY_MOVES) as moves:
            moves.delete_many(list(moves.keys()))

    def accept(self, client, server, port=40000):
        """Open a connection, and return the paths of its listener, with "*" if it is open."""
        if self.fate(client, server, "S", port) != "envoy":
            return []
        assert self.send(tcp(server, client, 80, port))
        with self.scene.node.objects.map(maps.HANDSHAKES) as handshakes:
            number = handshakes.lookup(HandshakeKey(mapped(client.address), mapped(server.address), port, 80))
        (listener,) = (each for each in self.table.listeners() if each.id == number)
        return [each.http[0].path for each in listener.policy.rules] + ["*"] * (
            listener.policy.unmatched is Unmatched.ALLOW
        )


@pytest.fixture
def envoy(scene):
    with scene.node.objects.map(maps.HTTP_PROXY) as link:
        link.update(0, HttpProxy(scene.node.devices[LINK], OWN_NETNS, MAC))
        yield (made := Envoy(scene))
        made.forget_moves()
        link.update(0, HttpProxy(0, 0, bytes(6)))


@pytest.mark.parametrize("egress", [True, False])
def test_a_connection_waits_until_envoy_has_the_rules_of_its_new_listener(scene, envoy, egress):
    client, server = (scene.client, scene.server) if egress else (scene.server, scene.client)
    scene.enforce(envoy.entries(rule("/a"), egress=egress))
    assert envoy.accept(client, server) == ["/a"]
    assert scene.run(tcp(server, client, 80, 40000, "A"), server) is None, "only Envoy may answer"
    assert envoy.fate(client, server, port=40001) == "reset", "first seen mid-stream"
    scene.enforce(envoy.entries(rule("/b"), egress=egress), plain(DENY, 6, 1))
    assert envoy.fate(client, server) == "envoy"
    for entries in (envoy.entries(rule("/b", peers=peers), egress=egress) for peers in (2, 0, 3)):
        scene.enforce(entries)
        assert [envoy.fate(client, server) for _ in range(2)] == ["dropped"] * 2
        assert [envoy.answer_move(MoveState.CONFIRMED)] == [each.precedence for each in entries.values()]
        assert envoy.fate(client, server) == "envoy"
        assert envoy.send(tcp(server, client, 80, 40000, "A"))


@pytest.mark.parametrize(
    ("state", "fate"), [(MoveState.CONFIRMED, "envoy"), (MoveState.REFUSED, "reset"), (MoveState.PENDING, "reset")]
)
def test_connection_to_removed_envoy_listener_is_reset_unless_envoy_confirms_handover(scene, envoy, state, fate):
    scene.enforce(envoy.entries(rule("/a")))
    assert envoy.accept(scene.client, scene.server)
    scene.enforce(plain(ALLOW))
    assert envoy.fate(scene.client, scene.server) == "dropped"
    assert envoy.answer_move(state, since_ns=0) == 0
    assert [envoy.fate(scene.client, scene.server) for _ in range(2)] == [fate] * 2


def test_new_connection_waits_for_envoy_listener_handover_of_same_tuple_to_end(scene, envoy):
    scene.enforce(first := envoy.entries(rule("/a")))
    assert envoy.accept(scene.client, scene.server)
    scene.enforce(plain(ALLOW))
    envoy.fate(scene.client, scene.server)
    envoy.answer_move(MoveState.CONFIRMED)
    assert [envoy.fate(scene.client, scene.server, flags) for flags in "AS"] == ["envoy"] * 2
    with scene.node.objects.map(maps.HANDSHAKES) as handshakes:
        number = handshakes.lookup(HandshakeKey(mapped(scene.client.address), mapped(scene.server.address), 40000, 80))
    assert number not in {each.id for each in envoy.table.listeners()}, "a forged SYN reaches no listener"
    scene.enforce(first)
    assert [envoy.fate(scene.client, scene.server, flags) for flags in "SSS"] == ["reset", "dropped", "dropped"]
    envoy.forget_moves()
    assert envoy.accept(scene.client, scene.server) == ["/a"]


@pytest.mark.parametrize("is_server", [False, True])
def test_l7_proxy_connection_limit_blocks_new_connections_and_keeps_existing(scene, envoy, is_server):
    scene.enforce(envoy.entries(rule("/a")))
    ends = scene.client, scene.server
    assert envoy.accept(*ends)
    user = ProxyUser(mapped(ends[is_server].address), is_server)
    with scene.node.objects.map(maps.PROXY_LIMITS) as limits:
        limits.update(user, time.monotonic_ns() + 10**12)
        fates = [envoy.fate(*ends), envoy.fate(*ends, "S", 40001), envoy.fate(*ends, "S", 40001)]
        limits.update(user, time.monotonic_ns())
    assert [*fates, envoy.fate(*ends, "S", 40001)] == ["envoy", "dropped", "dropped", "envoy"]


def test_forged_syn_does_not_revive_connection_to_removed_envoy_listener(scene, envoy):
    scene.enforce(envoy.entries(rule("/.*")))
    assert envoy.accept(scene.client, scene.server)
    scene.enforce(envoy.entries(rule("/a", peers=2)))
    fates = [envoy.fate(scene.client, scene.server, flags) for flags in "ASSAA"]
    assert fates == ["dropped", "reset", "envoy", "dropped", "dropped"]


def test_pod_cannot_inject_packets_into_envoy_upstream_connection(scene, envoy):
    client, server = scene.client, scene.server
    scene.enforce(envoy.entries(rule("/a")))
    assert envoy.send(tcp(client, server, 2000, 80))[:6] != MAC
    assert scene.run(tcp(server, client, 80, 2000), server)[:6] == MAC
    assert [envoy.fate(client, server, flags, 2000) for flags in "AS"] == ["dropped", "envoy"]
    assert Ether(envoy.send(tcp(client, server, 2000, 80, "A")))[TCP].sport == 2000


def test_envoy_reaches_only_destinations_with_l7_rules(scene, envoy):
    to_pod = bytes([ProxyLink.TO_POD_MAC]) + tcp(scene.server, scene.client, 2000, 80)[1:]
    scene.enforce(envoy.entries(rule("/a")))
    assert envoy.send(tcp(scene.client, scene.server, 2000, 81)) is None
    assert Ether(envoy.send(to_pod))[TCP].flags.R
    scene.enforce(envoy.entries(rule("/a"), egress=False))
    assert envoy.send(to_pod)[:6] == scene.client.mac


@pytest.mark.parametrize(("other", "paths"), [(ALLOW, ["/a", "*"]), (DENY, []), (replace(DENY, audit=True), ["/a"])])
def test_additional_allow_rules_do_not_let_l7_traffic_bypass_envoy(scene, envoy, other, paths):
    scene.enforce(envoy.entries(rule("/a")), plain(other))
    assert envoy.fate(scene.client, scene.server, "S", 40001) != "direct"
    assert envoy.accept(scene.client, scene.server) == paths


def test_l4_fqdn_rule_lifts_http_restrictions_but_not_authentication(scene, envoy):
    named, other = (Pod(scene.address(number), WORLD) for number in range(2))
    scene.enforce(dns_rule("*"), to_fqdns("a.test", port=80), envoy.entries(rule("/a")))
    scene.learn("a.test", 0)
    assert [envoy.accept(scene.client, each) for each in (named, other)] == [["/a", "*"], ["/a"]]
    scene.enforce(dns_rule("*"), to_fqdns("a.test", port=80), envoy.entries(rule("/a"), needs_authentication=True))
    assert envoy.fate(scene.client, named, "S", 40001) == "dropped"


def test_connection_keeps_its_envoy_listener_when_dns_name_expires(scene, envoy):
    named, other = (Pod(scene.address(number), WORLD) for number in range(2))
    scene.enforce(dns_rule("*"), rules := envoy.entries(rule("/a", "a.test")) | plain(ALLOW))
    scene.learn("a.test", 0)
    assert (envoy.accept(scene.client, named), envoy.fate(scene.client, other, "S")) == (["/a", "*"], "direct")
    scene.forget()
    scene.enforce(rules)
    assert envoy.fate(scene.client, named) == "envoy"


@pytest.mark.parametrize("names", ["at", "ta"])
def test_tls_rule_applies_if_no_envoy_listener_combines_all_fqdn_rules_of_ip(scene, envoy, names):
    encrypting = replace(rule("/tls", "a.test"), originating=TlsContext(SecretRef("a", "b")))
    scene.enforce(
        dns_rule("*"), envoy.entries(encrypting, *(rule("/", f"{each}.test") for each in "bcdefghijklmnopqrst"))
    )
    for name in names:
        scene.learn(f"{name}.test", 0)
    assert "/tls" in envoy.accept(scene.client, Pod(scene.address(0), WORLD))


@pytest.mark.parametrize(("encrypted", "paths"), [("a", ["/a", "*"]), ("abcdefgh", [])])
def test_dns_name_matching_too_many_l7_rules_never_bypasses_tls_origination(scene, envoy, encrypted, paths):
    tls = dict.fromkeys(encrypted, TlsContext(SecretRef("a", "b")))
    rules = (replace(rule(f"/{each}", f"*{each}*.test"), originating=tls.get(each)) for each in "abcdefgh")
    scene.enforce(dns_rule("*"), envoy.entries(*rules), plain(ALLOW))
    scene.learn("abcdefgh.test", 0)
    server = Pod(scene.address(0), WORLD)
    assert envoy.fate(scene.client, server, "S", 40001) == "envoy"
    assert envoy.accept(scene.client, server) == paths


@pytest.mark.parametrize("fqdns", [(), ("a.test",)])
def test_connection_survives_update_of_its_envoy_listener(scene, envoy, fqdns):
    server = Pod(scene.address(0), WORLD)
    scene.enforce(dns_rule("*"), envoy.entries(rule("/a", *fqdns)))
    scene.learn("a.test", 0)
    assert envoy.accept(scene.client, server) == ["/a"]
    scene.enforce(dns_rule("*"), envoy.entries(rule("/b", *fqdns), moves_peers=True))
    assert envoy.accept(scene.client, server, 40001) == ["/b"]
    scene.forget()
    assert envoy.fate(scene.client, server) == "envoy"


def event_from(scene):
    """Return a segment with data from the server."""
    frame = Ether(tcp(scene.server, scene.client, 80, 40000, "A")) / b"marker"
    delattr(frame.payload, "len" if frame.payload.version == 4 else "plen")
    return bytes(frame)


def test_first_l7_rule_blocks_server_data_on_open_connection(scene, envoy):
    scene.enforce(plain(ALLOW))
    assert envoy.fate(scene.client, scene.server, "S") == "direct"
    assert b"marker" in scene.run(event_from(scene), scene.server)
    scene.enforce(envoy.entries(rule("/a")))
    for _ in range(2):
        assert b"marker" not in scene.run(event_from(scene), scene.server)


@pytest.mark.parametrize("change", ["other port", "listener", "denial"])
def test_envoy_data_reaches_idle_client_only_while_connection_is_allowed(scene, envoy, change):
    scene.enforce(envoy.entries(rule("/a")))
    assert envoy.accept(scene.client, scene.server)
    rules = envoy.entries(rule("/a", peers=int(change == "listener")))
    scene.enforce(rules, plain(DENY, 6, 80 if change == "denial" else 81))
    for _ in range(2):
        assert (b"marker" in (envoy.send(event_from(scene)) or b"")) == (change == "other port")


def test_a_peer_without_authentication_does_not_reach_envoy(scene, envoy):
    scene.enforce(envoy.entries(rule("/a"), needs_authentication=True))
    assert envoy.fate(scene.client, scene.server, "S") == "dropped"


def test_l7_connection_is_reset_when_envoy_is_absent(scene):
    absent = Envoy(scene)
    scene.enforce(absent.entries(rule("/a")))
    assert absent.fate(scene.client, scene.server, "S") == "reset"


def test_ip_keeps_http_rules_of_all_its_dns_names_after_expiry(scene, envoy):
    rules = envoy.entries(rule("/a", "a.test"), rule("/all", "*.test"), rule("/b", "b.example"))
    scene.enforce(dns_rule("*"), rules)
    client, servers = scene.client, [Pod(scene.address(number), WORLD) for number in range(4)]
    assert not envoy.accept(client, servers[0])
    for name, *numbers in (("a.test", 0), ("other.test", 1, 2), ("b.example", 2), ("unlisted.example", 3)):
        scene.learn(name, *numbers)
    assert [envoy.accept(client, each) for each in servers] == [["/a", "/all"], ["/all"], ["/all", "/b"], []]
    scene.forget()
    scene.enforce(rules)
    assert [envoy.fate(client, servers[2]), envoy.fate(client, servers[2], "S", 40001)] == ["envoy", "dropped"]
    assert envoy.send(tcp(client, servers[2], 2000, 80))


def test_http_rules_of_all_dns_names_sharing_one_ip_apply_while_ip_is_in_use(scene, envoy):
    scene.enforce(plain(ALLOW))
    scene.learn("a.test", 0, ttl=5)
    scene.enforce(dns_rule("*"), envoy.entries(rule("/a", "a.test"), rule("/b", "n39.test")))
    for number in range(40):
        scene.learn(f"n{number}.test", 0, ttl=5)
    for port in range(40000, 40004):
        assert sorted(envoy.accept(scene.client, Pod(scene.address(0), WORLD), port)) == ["/a", "/b"]
        scene.pass_time(30)


def test_proxied_client_connection_is_reset_when_policy_denies_its_server(scene, envoy):
    scene.enforce(envoy.entries(rule("/a")))
    assert envoy.accept(scene.client, scene.server)
    scene.enforce(plain(DENY))
    assert [envoy.fate(scene.client, scene.server, flags) for flags in "AAS"] == ["reset", "reset", "dropped"]


@pytest.mark.parametrize("egress", [True, False])
def test_proxied_connection_resumes_once_policy_allows_peers_new_identity(scene, envoy, egress):
    def allow(identity):
        entries = envoy.entries(rule("/a"), egress=egress)
        scene.enforce({replace(key, identity=identity): each for key, each in entries.items()})

    ends = (scene.client, scene.server) if egress else (scene.server, scene.client)
    allow(0)
    assert envoy.accept(*ends)
    allow(0x1000001)
    scene.node.locate(scene.server.address, 0x1000002)
    assert envoy.fate(*ends) == "dropped"
    allow(0)
    assert envoy.fate(*ends) == "envoy"
