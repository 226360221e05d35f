"""What a cluster has stored, read in a form that is the same for every release."""

import json
import subprocess
from base64 import b64decode
from collections.abc import Container
from typing import Any, Final

import msgspec

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.contracts.ids import REVISIONS
from cilia.contracts.keys import Block, Keys
from cilia.contracts.principals import ELECTED, Role
from cilia.contracts.tables import Endpoint, Pool
from cilia.runtime.pki.directory import NATS_CONFIG
from tests.cluster.convergence import compare, etcdctl
from tests.cluster.upgrade.releases import Release

MARKED_PORT: Final = 4711
"""Port of one datagram, which the flow history must still show after the upgrade."""
Inventory = dict[str, dict[str, object]]
"""Kind of data -> name -> content."""


def read_keys(cluster: LocalCluster, prefix: str = "cilia/") -> dict[str, dict[str, Any]]:
    """Return etcd's records by key, with the fields of ``etcdctl get --write-out=json``."""
    output = subprocess.check_output([*etcdctl(cluster), "get", "--prefix", prefix, "--write-out=json"])
    return {b64decode(each["key"]).decode(): each for each in json.loads(output).get("kvs", ())}


def read_permissions(cluster: LocalCluster) -> set[str]:
    """Return what the principals may do on the bus and in etcd, one line per permission."""
    users = json.loads((cluster.layout.credentials / Role.NATS / NATS_CONFIG).read_text())["authorization"]["users"]
    found = {
        f"{user['user']} may {action} {subject}"
        for user in users
        for action, subjects in user["permissions"].items()
        for subject in subjects["allow"]
    }
    for role in (f"{cluster.layout.name}.{service}" for service in ELECTED):
        output = subprocess.check_output([*etcdctl(cluster), "role", "get", role, "--write-out=json"])
        grants = json.loads(output)["perm"]
        found |= {
            f"{role} has access {each.get('permType', 0)} to {b64decode(each['key']).decode()}" for each in grants
        }
    return found


def take_inventory(cluster: LocalCluster, release: Release, stored_at: str, wanted: Container[str] = ()) -> Inventory:
    """Return the stored data, as etcd has it and as a release's command line shows it.

    Args:
        stored_at: A time after the objects were stored, for the timeline.
        wanted: The kinds of data to read, if not all.
    """

    def show(*arguments: str) -> Any:
        return json.loads(release.cilia(*arguments, "-o", "json") or "{}")

    readers = {
        "etcd": lambda: msgspec.json.decode(msgspec.json.encode(_lasting_keys(cluster))),
        "policy": lambda: {f"{each['kind']}/{each['name']}": each["author"] for each in show("policy", "list")},
        "policy revision": lambda: {
            str(row["revision"] % REVISIONS): _describe_change(row["change"])  # a restore adds a prefix
            for row in show("policy", "history")
        },
        "endpoint": lambda: _select(show("endpoint", "list"), "node", "id", "identity", "ipv4", "ipv6"),
        "node": lambda: _select(show("node", "list"), "ipv4", "ipv6", "pod_cidrs"),
        "recorded flow": lambda: {_flow_name(each): each["verdict"] for each in show("flows")},
        "service": lambda: {"web": show("service", "list")},
        "address pool": lambda: {"all": show("service", "pools")},
        "flow history": lambda: show("observe", "--since", "100000h", "--to-port", str(MARKED_PORT), "--first", "1"),
        "timeline": lambda: {"endpoints": show("at", stored_at, "endpoints", "-A")},
    }
    return {kind: read() for kind, read in readers.items() if not wanted or kind in wanted}


def find_missing(before: Inventory, after: Inventory) -> list[str]:
    """Describe what was lost or has changed. Additions are fine."""
    empty = [f"the release stored no {kind}" for kind, items in before.items() if not items]
    kept = {
        kind: {name: _without_additions(items[name], after[kind][name]) for name in items.keys() & after[kind]}
        for kind, items in before.items()
    }
    return empty + [problem for kind in before for problem in compare(kind, before[kind], kept[kind])]


def _without_additions(before: object, after: object) -> object:
    """Return ``after`` without the JSON fields that ``before`` lacks."""
    if isinstance(before, dict) and isinstance(after, dict):
        return {key: _without_additions(before[key], after[key]) for key in before.keys() & after}
    if isinstance(before, list) and isinstance(after, list) and len(before) == len(after):
        return [*map(_without_additions, before, after)]
    return after


def with_added_fields(recorded: Inventory, cluster: str) -> Inventory:
    """Return a release's inventory, with the defaults of the fields that rows have gained since."""
    values = dict(recorded["etcd"])
    for prefix, kind in _row_types(Keys(cluster)).items():
        rows = {key: msgspec.convert(value, kind) for key, value in values.items() if key.startswith(prefix)}
        values |= msgspec.json.decode(msgspec.json.encode(rows))
    return {**recorded, "etcd": values}


def _row_types(keys: Keys) -> dict[str, type]:
    return {keys.pools: Pool, keys.blocks: Block, keys.endpoints: Endpoint}


def _lasting_keys(cluster: LocalCluster) -> dict[str, object]:
    """Return the values that an upgrade must not change, and when each node was registered."""
    keys, records = Keys(cluster.layout.name), read_keys(cluster)
    lasting = (keys.identities, keys.policies, keys.services, keys.policy_revisions, keys.service_revisions)
    found: dict[str, object] = {key: each["value"] for key, each in records.items() if key.startswith(lasting)}
    # A restore writes these rows again, with the defaults of the fields that were added since.
    for prefix, kind in _row_types(keys).items():
        values = {key: b64decode(each["value"]) for key, each in records.items() if key.startswith(prefix)}
        found |= {key: msgspec.json.decode(value, type=kind) for key, value in values.items()}
    found |= {key: each["create_revision"] for key, each in records.items() if key.startswith(keys.nodes)}
    summary = records.get(keys.flow_summary) or records[keys.flows + "book"]
    return found | {"start of the flow record": json.loads(b64decode(summary["value"]))["since_ns"]}


def _describe_change(change: dict[str, Any]) -> object:
    steps = [[step["key"], step["before"], step["after"]] for step in change["steps"]]
    return [change["author"], change["cause"], steps]


def _select(rows: list[dict[str, Any]], *fields: str) -> dict[str, object]:
    return {row["name"]: [row[field] for field in fields] for row in rows}


def _flow_name(flow: dict[str, Any]) -> str:
    ends = [[flow[end].get(field) for field in ("labels", "workload", "address")] for end in ("source", "destination")]
    return json.dumps([*ends, flow["protocol"], flow["port"], flow["verdict"], flow.get("egress", False)])
