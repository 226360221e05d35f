"""The soak's faults that lose state: a replaced node, and a restored backup."""

import time
from functools import partial

from cilia.cli.localcluster import processes
from laboratory.faults.etcd_backups import restore_snapshot, save_snapshot
from tests.soak import hosts
from tests.soak.changes import trust
from tests.soak.faults import ALL_UPDATES, HANDSHAKE_SECONDS, choose_victim, delaying_updates
from tests.soak.parts import WEST, machine, share, updates
from tests.soak.site import PODS, retry

FAILOVER_SECONDS = 7
"""BFD gives a node up after 5 s."""
ABSENT_SECONDS = 12
EXPORT_SECONDS = 20
"""A restored cluster exports no change for 15 s after it has recovered."""


def wait_for_policies(site):
    retry(partial(site.cilia, "policy", "wait", "--timeout", "30s"))


def replace_node(site, turn):
    """Destroy a node, delete it, and install another. The change begins once it has its pods."""
    cluster, node = site.east, choose_victim(turn)
    lost = [name for name, (its, _) in PODS.items() if its == node]
    site.journal.note(f"  {node} is destroyed")
    with delaying_updates(site, updates(node)), site.oracle.outage(machine(node), recovery_seconds=HANDSHAKE_SECONDS):
        with site.oracle.outage(share(node), recovery_seconds=FAILOVER_SECONDS):
            hosts.destroy(cluster, node)
            processes.kill(site.fabric.speakers[node])
            site.stop_serving(cluster.host(node))
            for name in lost:
                site.lose_pod(name)
            site.cilia("node", "delete", node, "--force")
        time.sleep(ABSENT_SECONDS)
        site.journal.note(f"  a new {node} joins")
        site.replacements["east", node] += 1
        hosts.install(cluster, node)
        cluster.start(f"agent/{node}")
        site.fabric.start_speaker(node)
        for name in lost:
            site.start_pod(name)
        wait_for_policies(site)
        if node == "node2":  # a new node is open until it has its host policy
            site.serve(cluster.host(node))
        turn.begin_change()


def restore_backup(site, turn):
    """Save etcd before the change, and restore it afterwards."""
    backup = site.east.layout.directory / "backup.db"
    save_snapshot(site.east, backup)
    saved, certificates = {name: switch.in_force for name, switch in site.switches.items()}, site.trusted.read_bytes()
    turn.begin_change().result()
    site.journal.note("  etcd is restored")
    for name, switch in site.switches.items():
        switch.ask(*saved[name])
    trust(site, certificates + site.trusted.read_bytes())
    with delaying_updates(site, *ALL_UPDATES), site.oracle.outage(updates(WEST), recovery_seconds=EXPORT_SECONDS):
        restore_snapshot(site.east, backup)
    backup.unlink()
    wait_for_policies(site)
    for name, switch in site.switches.items():
        switch.enforce(*saved[name])
    trust(site, certificates)
