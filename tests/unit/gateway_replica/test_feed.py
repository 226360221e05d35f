"""How the agent joins parts, backends and secrets."""

import msgspec
import pytest

from cilia.contracts.gateway_routes import Upstream
from cilia.contracts.gateways import GatewayPart
from cilia.contracts.services import Backend, BackendKey, BackendState, Service, ServicePort, ServiceType
from cilia.envoy.gateway_link import Target, backends_key
from cilia.model.http.files import LogSettings
from cilia.runtime.concurrency.time_slice import run_sync
from services.agent.core.balancer.directory import ServiceView
from services.agent.core.balancer.eligibility import Place
from services.agent.features.gateway.feed import HOLD_SECONDS, Feed, NotKnown
from services.agent.features.gateway.local import select_targets
from tests.gateway.replica.parts import BASE, WEB, listener, route

NEW = Upstream("shop/new", 80)


class Rig:
    def __init__(self):
        self.values, self.sequence = {backends_key(WEB): [1], ("secret", "shop/old"): {"tls.key": b"1"}}, 0
        self.feed = Feed(self.look_up, LogSettings())
        self.put(BASE | {"https": listener(443, "shop/old")})

    def look_up(self, key):
        if key[0] == "secret" and key not in self.values:
            raise NotKnown
        return self.values.get(key)

    def put(self, parts, now=0.0):
        self.sequence += bool(parts)
        self.feed.touch_service(WEB.service)
        run_sync(self.feed.put_parts({name: each and GatewayPart(each) for name, each in parts.items()}, self.sequence))
        run_sync(self.feed.advance(now))
        return {name: msgspec.msgpack.decode(value) for (_, name), value in self.feed.entries.items()}


def test_routes_wait_together_for_a_new_service_while_backends_go_on():
    rig = Rig()
    rig.values[backends_key(WEB)] = [2]
    entries = rig.put({"app": None, "new": route("app", NEW)})
    assert (rig.feed.sequence, entries["shop/web:80:tcp"], entries.keys() & {"app", "new"}) == (1, [2], {"app"})
    assert "shop/new" in rig.feed.obstacle
    rig.values[backends_key(NEW)] = [3]
    assert rig.put({}).keys() == {"", "http", "https", "new", "shop/old", "shop/new:80:tcp"}
    assert (rig.feed.sequence, rig.feed.obstacle, rig.feed.touch_service(WEB.service)) == (2, "", False)


def test_absent_service_holds_routes_and_keeps_backends_only_briefly():
    rig = Rig()
    del rig.values[backends_key(WEB)]
    assert rig.put({"new": route("new", NEW)})["shop/web:80:tcp"] == [1]
    entries = rig.put({}, rig.feed.deadline)
    assert (entries["shop/web:80:tcp"], entries["shop/new:80:tcp"], rig.feed.sequence) == ([], [], 2)
    assert rig.feed.deadline is None


def test_listener_keeps_its_old_key_until_the_new_one_is_fetched_while_routes_go_on():
    rig = Rig()
    rig.put({"https": listener(443, "shop/new")})
    assert rig.put({"late": route("late")}, HOLD_SECONDS).keys() >= {"late", "shop/old"}
    assert rig.feed.obstacle == "the agent waits for the secret shop/new"
    rig.values["secret", "shop/new"] = {"tls.key": b"2"}
    assert rig.put({}, HOLD_SECONDS).keys() & {"shop/old", "shop/new"} == rig.feed.secrets == {"shop/new"}


def test_shard_without_options_does_not_empty_the_replicas():
    assert "app" in Rig().put(dict.fromkeys(BASE))


@pytest.mark.parametrize(
    ("state", "families", "expected"),
    [
        (BackendState.ACTIVE, {4, 6}, ["10.0.0.1", "fd00::2"]),
        (BackendState.ACTIVE, {6}, ["fd00::1", "fd00::2"]),
        (BackendState.UNREADY, {4, 6}, ["10.0.0.9"]),
    ],
)
def test_each_pod_counts_once_and_terminating_pods_are_the_fallback(state, families, expected):
    headless = Service(1, 1, ServiceType.CLUSTER_IP, (ServicePort("u", 17, 80), ServicePort("t", 6, 80)), ())
    pods = {"10.0.0.1": ("a", state), "fd00::1": ("a", state), "fd00::2": ("b", state)}
    pods["10.0.0.9"] = "c", BackendState.TERMINATING
    backends = {BackendKey("s", ip, (53, 8080)): Backend(1, each, 7, pod=pod) for ip, (pod, each) in pods.items()}
    found = select_targets(ServiceView(headless, backends), 80, is_udp=False, here=Place("n"), families=families)
    assert found == [Target(address, 8080, 7) for address in expected]
