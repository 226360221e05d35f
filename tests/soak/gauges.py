"""Measures what the soak's clusters use: memory, descriptors, map entries, files and etcd."""

import json
import os
import re
import subprocess
from collections import Counter, defaultdict
from contextlib import suppress

from cilia.cli.localcluster.procfs import resident_bytes
from cilia.contracts.agent import MapContents, MapList, MapQuery
from cilia.contracts.keys import Keys
from cilia.contracts.messages import Empty
from cilia.store.replica.history import MAX_REVISIONS
from tests.cluster.convergence import etcdctl, is_unknown_pod
from tests.soak.growth import Gauge, Reading, Unit
from tests.soak.helpers import helpers_of

PROGRAMMED = re.compile(
    "cilia_(backends|devices|dns_caches|dns_patterns|dns_states|egress_rules|encrypted|endpoints|frontends|holds"
    "|host_addresses|host_guards|maglev|non_masquerade|policy|slots|socket_pods)"
)
"""Maps whose entries follow from the pods and the objects. Packets fill the others."""
NOT_CILIA = frozenset({"nginx", "ss", "sh", "unshare", ""})


def measure(site):
    """Return a sample of both clusters, which must be healthy."""
    sample = {}
    for name, cluster in zip(("east", "west"), site.clusters, strict=True):
        groups = defaultdict(list, {process: [each.pid] for process, each in cluster.state.processes.items()})
        for node in (each.name for each in cluster.state.nodes):
            for pid, helper in helpers_of(cluster, node).items():
                if helper not in NOT_CILIA:
                    groups[f"{helper}/{node}"].append(pid)
            sample |= _measure_node(cluster, node, f"{name} {node}", site.replacements[name, node])
        for process, pids in groups.items():
            with suppress(FileNotFoundError, ProcessLookupError):  # a retired helper has just exited
                sample |= _measure_processes(f"{name} {process}", pids)
        sample |= _measure_etcd(cluster, f"{name} etcd")
    return sample


def _measure_processes(owner, pids):
    memory, descriptors = sum(map(resident_bytes, pids)), sum(len(os.listdir(f"/proc/{pid}/fd")) for pid in pids)
    return {
        Gauge(Unit.MEMORY, owner): Reading(memory >> 10, min(pids)),
        Gauge(Unit.DESCRIPTORS, owner): Reading(descriptors, min(pids)),
    }


def _measure_node(cluster, node, owner, life):
    sizes = []
    for path in cluster.layout.node_state(node).rglob("*"):
        with suppress(FileNotFoundError):
            sizes.append(path.lstat().st_size)
    sample = {
        Gauge(Unit.FILES, owner): Reading(len(sizes), life),
        Gauge(Unit.DISK, owner): Reading(sum(sizes) >> 10, life),
    }
    for each in cluster.agent_call(node, "map-list", Empty(), MapList).maps:
        if each.entries >= 0 and "array" not in each.kind.lower():
            unit = Unit.ENTRIES if PROGRAMMED.fullmatch(each.name) else Unit.FLOWS
            if "lru" not in each.kind.lower():  # such a map is meant to fill up
                sample[Gauge(unit, f"{owner} {each.name}")] = Reading(each.entries, life)
    return sample | _measure_ipcache(cluster, node, owner, life)


def _measure_ipcache(cluster, node, owner, life):
    """Count separately the entries that only track the address of a pod that has flows here."""
    entries = cluster.agent_call(node, "map-get", MapQuery("cilia_ipcache", 100_000), MapContents).entries
    of_flows = sum(key["prefixlen"] == 128 and is_unknown_pod(value["identity"]) for key, value in entries)
    return {
        Gauge(Unit.ENTRIES, f"{owner} cilia_ipcache"): Reading(len(entries) - of_flows, life),
        Gauge(Unit.FLOWS, f"{owner} cilia_ipcache"): Reading(of_flows, life),
    }


def _measure_etcd(cluster, owner):
    def ask(*words):
        return json.loads(subprocess.check_output([*etcdctl(cluster), *words, "--write-out=json"]))

    def count(prefix):
        return ask("get", prefix, "--prefix", "--keys-only", "--limit=1").get("count", 0)

    keys, (member,) = Keys(cluster.layout.name), ask("endpoint", "status")
    revisions = (count(keys.policy_revisions), count(keys.service_revisions))
    excess = sum(max(each - MAX_REVISIONS, 0) for each in revisions)  # a history fills up for longer than a run lasts
    names = subprocess.check_output([*etcdctl(cluster), "get", keys.root, "--prefix", "--keys-only"], text=True).split()
    groups = Counter(name.removeprefix(keys.root).partition("/")[0] for name in names)
    return {
        **{Gauge(Unit.KEYS, f"{owner} {group}"): Reading(number) for group, number in groups.items()},
        Gauge(Unit.KEYS, owner): Reading(count("") - sum(revisions) + excess),
        Gauge(Unit.DISK, owner): Reading(member["Status"]["dbSize"] >> 10),
    }
