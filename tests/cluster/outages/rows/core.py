"""etcd, NATS, the components and the agent. No traffic depends on them, and status names each."""

import os
import subprocess
from contextlib import contextmanager
from functools import partial

import pytest

from cilia.cli.localcluster.namespaces import ip
from cilia.runtime.errors import Refused
from laboratory.faults.disks import Disk
from laboratory.traffic.flood import flooding
from tests.cluster.outages.probes import ALLOWED
from tests.cluster.outages.row import Row, cut_off, dead, frozen, misconfigured

HUBBLE = "service/hubble-1"
core = partial(Row, "core", traffic=ALLOWED, must_report=True, must_work=True)
operator_expects_hubble = misconfigured("service/operator-1", {"expects-hubble": "true"})


def etcdctl(cluster, *words):
    tls = cluster.layout.credentials / "keeper"
    options = (f"--cacert={tls}/ca.crt", f"--cert={tls}/tls.crt", f"--key={tls}/tls.key", "--command-timeout=30s")
    with cluster.entered():
        command = ("etcdctl", f"--endpoints=https://{cluster.layout.etcd}", "--dial-timeout=30s", *options, *words)
        return subprocess.run(command, env={"PATH": os.environ["PATH"]}, check=False).returncode


@contextmanager
def full_etcd(deployment):
    deployment.cluster.restart("etcd", settings={"quota-backend-bytes": "1"})
    assert etcdctl(deployment.cluster, "put", "filler", "x"), "the write must exceed the quota"
    yield
    deployment.cluster.restart("etcd")
    assert not etcdctl(deployment.cluster, "alarm", "disarm")


def agent_without_user(deployment):
    """Give an agent a valid certificate that NATS has no user for."""
    return misconfigured("agent/node2", {"nats-tls": str(deployment.cluster.layout.credentials / "keeper")})(deployment)


@contextmanager
def full_agent_disk(deployment):
    directory = deployment.cluster.layout.node_state("node2") / "endpoints"
    with Disk.attach(directory, mebibytes=8).full():
        with pytest.raises(Refused, match="No space left"):  # existing pods need no free space
            deployment.cluster.pod("node2", "shop", "new", {"app": "new"})
        yield


@contextmanager
def history_on_its_own_disk(deployment):
    directory = deployment.cluster.layout.directory / "history"
    if not directory.is_mount():
        with dead(HUBBLE)(deployment):
            Disk.attach(directory, mebibytes=64)
    yield


def history_disk(state):
    return lambda deployment: state(Disk(deployment.cluster.layout.directory / "history"))


def burst_of_drops(deployment):
    return flooding(deployment.site.web[1], deployment.api.ipv4, 9, per_second=5000)


@contextmanager
def deleted_routes(deployment):
    ip(f"-n {deployment.site.node.network}", ["route flush dev cilia_vxlan"])
    yield


@contextmanager
def restarted_helpers(deployment):
    assert " proxy " in deployment.cilia("cluster", "logs", "cilia-proxy").stdout
    run = deployment.cilia("cluster", "restart", "proxy/node2", "dns/node1")
    assert (run.returncode, run.stderr.count(" stopped;")) == (0, 2), run.stderr
    yield


ROWS = (
    core("etcd dead", dead("etcd"), "^etcd: no member responds.*connection refused"),
    core("etcd frozen", frozen("etcd"), "^etcd: no member responds.*(no answer|timed out)"),
    core("etcd full", full_etcd, "^etcd: alarm NOSPACE"),
    core("nats dead", dead("nats"), "^bus: .*connection refused"),
    core("nats frozen", frozen("nats"), "^bus: .*the server hangs"),
    core("ipam dead", dead("service/ipam-1"), "^ipam: no replica responds"),
    core("identity frozen", frozen("service/identity-1"), "^identity: no replica responds"),
    core("policy without etcd", cut_off("service/policy-1", "etcd"), "^policy: .*etcd.*failed to reach .*:2379"),
    core("loadbalancer without nats", cut_off("service/loadbalancer-1", "nats"), "loadbalancer-1 .*NATS: .*timed out"),
    core("recorder dead", dead("service/recorder-1"), "^recorder: no replica responds"),
    core("operator frozen", frozen("service/operator-1"), "^operator: no replica responds"),
    core("agent dead", dead("agent/node1"), "^node1: its agent is not responding"),
    core("agent frozen", frozen("agent/node2"), "^node2: its agent is not responding"),
    core("agent without nats", cut_off("agent/node1", "nats"), "agent/node1 .*NATS: .*:4222: timed out"),
    core("agent without permission", agent_without_user, "agent/node2 .*NATS: .*permission denied"),
    core("agent disk full", full_agent_disk, "^node2: .*No space left"),
    Row("core", "helpers restarted", restarted_helpers, "cilia-(proxy|dns)", ALLOWED),
    core("burst of events", burst_of_drops, "^node2: .*rate limit"),
    core("routes deleted", deleted_routes, "^node1: drift: repaired"),
    core("hubble dead", dead(HUBBLE), "^hubble: no replica responds", setup=operator_expects_hubble),
    core("hubble frozen", frozen(HUBBLE), "hubble-1 .*timed out"),
    core("history full", history_disk(Disk.full), "^hubble: .*disk is full", setup=history_on_its_own_disk),
    core("history frozen", history_disk(Disk.hanging), "^hubble: .*blocked", setup=history_on_its_own_disk),
)
