"""Sets a soak up, plays its rounds under traffic, and collects what went wrong."""

import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from functools import cache, partial
from random import Random
from threading import Event
from typing import NamedTuple

from cilia.cli.localcluster.mesh import connect
from laboratory.egress.manifests import EGRESS_IPS
from laboratory.traffic.capture import capture
from tests.chaos.journal import Violation
from tests.soak import disasters, faults, forms
from tests.soak.changes import CHANGES, WAIT, apply_policies, renew_gateway_certificate
from tests.soak.clients import failure_of
from tests.soak.gauges import measure
from tests.soak.growth import Growth, not_returned
from tests.soak.manifests import PARTNER, east_objects, global_service, west_policies
from tests.soak.oracle import Result
from tests.soak.parts import NODES, WEST
from tests.soak.paths import all_paths
from tests.soak.schedule import Round
from tests.soak.site import PODS, retry
from tests.soak.traffic import churn, repeat

FAULTS = {
    "stop-agent": faults.stop_agent,
    "stop-control-plane": faults.stop_control_plane,
    "cut-bus": faults.cut_bus,
    "cut-nodes": faults.cut_nodes,
    "cut-mesh": faults.cut_mesh,
    "kill-helpers": faults.kill_helpers,
    "restart-speaker": faults.restart_speaker,
    "rotate-certificates": faults.rotate_certificates,
    "switch-form": forms.switch_form,
    "replace-node": disasters.replace_node,
    "restore-backup": disasters.restore_backup,
}
PLANTED = {"wrong-policy": faults.plant_wrong_policy}


class Turn(NamedTuple):
    """What a fault needs of its round."""

    round: Round
    random: Random
    begin_change: Callable[[], Future]


class Driver:
    def __init__(self, site, seed):
        self.site, self.seed, self.journal = site, seed, site.journal
        self.growth, self.played = Growth(), Counter()
        self.first, self.last, self.paths = {}, {}, []
        self.problems = []

    def set_up(self):
        site, apply = self.site, ("apply", "-f", "-", "--force", *WAIT)
        for cluster in site.clusters:
            site.cilia("encrypt", "enable", "--nodes", "--timeout", "90s", cluster=cluster)
        connect(*site.clusters)
        site.cilia("pki", "rotate")  # after the first rotation, a component has two connections to etcd
        self.journal.note("encrypted and connected")
        for name in PODS:
            site.start_pod(name)
        for node in (*NODES, WEST):  # an agent creates files when it deletes its first pod
            site.create_pod(node, f"first-{node}", {"app": "visitor"}).delete()
        site.serve(site.east.host("node2"))
        objects = [global_service(), *west_policies(site.east.layout.name)]
        retry(partial(site.cilia, *apply, documents=objects, cluster=site.west))
        apply_policies(site, set())
        renew_gateway_certificate(site, None)
        retry(partial(site.cilia, *apply, documents=east_objects()))
        site.read_addresses()
        self.paths = all_paths(site)
        forms.use_form(site, shared=True)
        site.wait_until_healthy()
        site.wait_for(self._broken_paths)

    def run(self, rounds):
        """Play the rounds, and then check that the clusters return to their first state."""
        site = self.site
        outside = (*site.east.external_host().addresses, *PARTNER)
        with (
            capture(*site.clusters, outside=outside) as wire,
            self._running(partial(repeat, site, path) for path in self.paths) as clients,
        ):
            time.sleep(3)
            self.first = measure(site)
            with self._running(partial(churn, site, node, self.seed) for node in (*NODES, WEST)) as visitors:
                for each in rounds:
                    self._play(each)
                    for thread in filter(Future.done, clients + visitors):
                        thread.result()
                    if clear := wire.problems():
                        raise Violation(f"clear text on the underlay: {clear}")
            self.journal.note("waiting for descriptors, map entries and files to return")
            apply_policies(site, set())
            site.wait_for(self._not_returned)
        self.problems += wire.problems() + self.growth.problems()
        if not wire.wireguard_packets:
            self.problems.append("the capture saw no WireGuard packet")
        if (seen := site.partner_log.read()) != set(EGRESS_IPS):
            self.problems.append(f"the partner saw {sorted(seen)} instead of {EGRESS_IPS}")

    def expected_results(self):
        """Return the results without which a path would have tested nothing."""
        results = {True: [Result.PASSED], False: [Result.BLOCKED]}
        expected = {path.name: results.get(path.allowed, [Result.BLOCKED]) for path in self.paths}
        if any(change == "edit-policies" for _, change, _ in self.played):
            expected |= {
                each.name: [Result.PASSED, Result.BLOCKED] for each in self.paths if each.allowed not in results
            }
        return expected | {"new pod: to a pod": [Result.PASSED], "new foe: to a pod": [Result.BLOCKED]}

    def _play(self, planned):
        site, random = self.site, Random(planned.seed)
        self.journal.note(f"lap {planned.lap + 1}: {planned.fault} and {planned.change}, at {time.strftime('%X')}")
        forms.use_form(site, shared=planned.shares_rules)
        with ThreadPoolExecutor(1) as thread:
            begin_change = cache(partial(thread.submit, CHANGES[planned.change], site, Random(planned.seed + 1)))
            (FAULTS | PLANTED)[planned.fault](site, Turn(planned, random, begin_change))
            begin_change().result()
        site.wait_until_healthy()
        time.sleep(site.oracle.recovery_seconds())
        self.played[planned.fault, planned.change, planned.shares_rules] += 1
        self.last = measure(site)
        self.growth.add(self.journal.seconds, self.last)

    @contextmanager
    def _running(self, loops):
        """Run each loop in a thread during the block. It gets an event that tells it to end."""
        loops, done = [*loops], Event()
        with ThreadPoolExecutor(len(loops)) as threads:
            try:
                yield (running := [threads.submit(loop, done) for loop in loops])
            finally:
                done.set()
        for each in running:
            each.result()

    def _broken_paths(self):
        allowed = [(path, family) for path in self.paths if path.allowed is True for family in (0, 1)]
        failures = ((path.name, failure_of(partial(path.request, family), must_pass=False)) for path, family in allowed)
        return [f"{name}: {failure}" for name, failure in failures if failure]

    def _not_returned(self):
        self.last = measure(self.site)
        return not_returned(self.first, self.last)
