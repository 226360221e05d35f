"""A dry run names the frontends and backends whose open connections a change cuts."""

import pytest

from cilia.model.balancing.parse import parse_objects
from cilia.runtime.concurrency.time_slice import run_sync
from laboratory.balancing.control import text_of
from services.loadbalancer.changes.plan import plan_objects
from tests.unit.loadbalancer.world import World, service
from tests.unit.model.balancing.objects import REDIRECT, redirect

PORTS, TARGETS = [{"port": 80}], [{"port": "81", "protocol": "TCP"}]


def web(**fields):
    return service(**{"ports": PORTS, "selector": {"app": "web"}, "clusterIP": "10.96.0.9"} | fields)


@pytest.mark.parametrize(
    ("change", "cut"),
    [
        (web(internalTrafficPolicy="Local"), ""),
        (web(type="NodePort"), ""),
        (web(selector={"track": "stable"}), "backend of shop/web: 10.244.1.1:80/TCP"),
        (web(ports=[{"port": 90, "targetPort": 80}]), "frontend of shop/web: 10.96.0.9:80/TCP"),
        ("Service/shop/web", "frontend of shop/web: 10.96.0.9:80/TCP"),
        (redirect(targets=TARGETS, skips=False), ""),
        (redirect("new", ip="198.51.100.2"), ""),
        (f"{REDIRECT}/shop/cache", "backend of shop/web: 10.244.1.3:81/TCP"),
        (f"{REDIRECT}/shop/ip", "frontend of shop/ip.local-redirect: 198.51.100.1:81/TCP"),
    ],
)
def test_dry_run_warns_about_removed_frontends_and_backends(change, cut):
    world = World(redirect_networks=("0.0.0.0/0",))
    world.pod(1)
    world.pod(2, app="web", track="stable")
    world.pod(3, app="cache")
    world.apply(web(), redirect(targets=TARGETS), redirect("ip", ip="198.51.100.1", toPorts=TARGETS))
    objects = [] if isinstance(change, str) else parse_objects(text_of(change), source="test", namespace="shop")
    desired = {each.spec.key: each for each in objects} or {change: None}
    plan = run_sync(plan_objects(world.config, desired, world.cache, dry_run=True))
    assert plan.warnings == (f"the change would cut any open connections to 1 {cut}",) * bool(cut)
