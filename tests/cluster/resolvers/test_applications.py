"""Habits of ordinary applications that DNS rules must not break, in both routing modes."""

import socket

import dns.flags
import dns.query
import pytest
from dns.message import from_wire, make_query

from laboratory.dns.manifests import by_name
from laboratory.dns.streams import answer, query
from laboratory.pool import in_both_modes
from laboratory.wait import PATIENCE_SECONDS, block_until
from tests.cluster import resolvers as package
from tests.cluster.resolvers.site import address
from tests.cluster.resolvers.test_endurance import AGENT, carries

CLUSTER_CONFIGS = in_both_modes(package.CLUSTER_CONFIG)
ALTERS_CLUSTER = True
pytestmark = pytest.mark.timeout(600)


def listed(site):
    return site.policies.cilia("fqdn", "list", "--pod", "default/client").stdout


def test_connections_predating_dns_policy_continue_and_ips_stay_allowed(site):
    settings = {"dns-grace-seconds": "3", "conntrack-sweep-seconds": "1"}
    site.cluster.restart(AGENT, settings=settings)
    site.callback(site.cluster.restart, AGENT)
    site.serve(hosts={"db.test": [address(1), address(1, 6)], "unused.test": [address(2)]}, ttl=1)
    targets = [site.open_resolver(version)("db.test") for version in (4, 6)]
    held = [[*map(site.enter_context, site.connect(each))] for each in targets]
    site.policies.apply(by_name(["db.test", "unused.test"]))
    assert all(carries(far, near) and carries(near, far) for near, far in held)
    site.cluster.restart(AGENT, settings=settings)
    site.policies.apply(by_name(["*.test"]))
    assert site.open_resolver()("unused.test")
    block_until(lambda: "unused.test" not in listed(site))
    assert [line.split()[-3:] for line in listed(site).splitlines()[1:]] == [["in", "use", "yes"]] * 2
    assert all(map(site.reaches, targets))
    assert "ALLOWED" in site.policies.cilia("policy", "explain", "default/client", targets[0], "443").stdout
    for near, far in held:
        near.close()
        far.close()
    block_until(lambda: "db.test" not in listed(site), seconds=60)
    assert all(map(site.is_blocked, targets))
    assert "assumes a new lookup" in site.policies.cilia("policy", "explain", "default/client", "db.test", "443").stderr


def test_dns_name_stays_allowed_among_hundreds_sharing_its_ip(site):
    names = ["api.test", *(f"site{number}.test" for number in range(800))]
    site.serve(hosts={name: [address(1)] for name in names}, ttl=3600)
    site.policies.apply(by_name(["api.test"]))
    assert set(map(site.open_resolver(), names)) == {address(1)}
    assert site.reaches(address(1))
    assert "ALLOWED" in site.policies.cilia("policy", "explain", "default/client", address(1), "443").stdout


def test_fragmented_answer_from_external_dns_server_arrives_truncated(site):
    server = site.world.listen(53, socket.SOCK_DGRAM)
    server.settimeout(PATIENCE_SECONDS)
    site.policies.apply(by_name(["*.test"], server={"toEntities": ["world"]}))
    for target in site.world.addresses:
        with site.client.open_socket(socket.SOCK_DGRAM, to=target) as client:
            client.settimeout(PATIENCE_SECONDS)
            client.sendto(query("large.test"), (target, 53))
            asked, source = server.recvfrom(512)
            server.sendto(answer(asked, *map(address, range(110))), source)
            assert from_wire(client.recv(4096)).flags & dns.flags.TC


def test_adding_dns_rule_resets_tcp_connections_but_removing_does_not(site):
    def connect(target):
        stream = site.enter_context(site.client.open_socket(socket.SOCK_STREAM, to=target))
        stream.settimeout(PATIENCE_SECONDS)
        stream.connect((target, 53))
        return stream

    def ask(stream):
        dns.query.send_tcp(stream, make_query("db.test", "A"))
        return dns.query.receive_tcp(stream)[0].answer

    site.serve(hosts={"db.test": [address(1)]})
    targets = [*site.resolvers.values(), *site.server.addresses]
    earlier = [*map(connect, targets)]
    assert all(map(ask, earlier))
    site.policies.apply(by_name(["db.test"]))
    for stream in earlier:
        with pytest.raises(ConnectionResetError):
            ask(stream)
    later = [*map(connect, targets)]
    assert all(map(ask, later))
    site.policies.apply(by_name(["db.test", "more.test"], ask=["*", "more.test"]))
    assert all(map(ask, later))
    site.policies.delete_all()
    assert all(map(ask, later))
