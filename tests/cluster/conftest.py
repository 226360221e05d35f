"""Clusters that test modules share. Every test starts without pods and policies.

A module or its package chooses a cluster with these attributes:

``CLUSTER_CONFIG``
    A :class:`laboratory.pool.Configuration`; the default is three nodes with an overlay.
``CLUSTER_CONFIGS``
    Several of them by name. Each test runs once on each.
``ALTERS_CLUSTER``
    True if the module changes more than pods, policies and which processes run. Its cluster is
    destroyed afterwards.

Modules with the same configuration run one after another on one worker, so the cluster starts once.
"""

import subprocess
import sys
import zlib
from collections import Counter

import pytest

from cilia.cli.localcluster.cluster import LocalCluster
from laboratory.command_line import cilia as run_cilia
from laboratory.policies import Policies
from laboratory.pool import ClusterPool, Configuration, clear


def configurations_of(module):
    """Return a module's configurations by name; a single one has the empty name."""
    for owner in (module, sys.modules[module.__package__]):
        if hasattr(owner, "CLUSTER_CONFIGS"):
            return owner.CLUSTER_CONFIGS
        if hasattr(owner, "CLUSTER_CONFIG"):
            return {"": owner.CLUSTER_CONFIG}
    return {"": Configuration()}


def alters_cluster(module):
    return getattr(module, "ALTERS_CLUSTER", False)


def pytest_generate_tests(metafunc):
    found = configurations_of(metafunc.module)
    if "configuration" in metafunc.fixturenames and "" not in found:
        metafunc.parametrize("configuration", found, indirect=True, scope="module")


def configuration_of(item):
    name = item.callspec.params.get("configuration", "") if hasattr(item, "callspec") else ""
    return configurations_of(item.module)[name]


def group_of(item):
    """Return the name of the tests that share a worker: by configuration, or else by module."""
    if "configuration" not in item.fixturenames:
        return item.module.__name__
    return f"cluster-{zlib.crc32(repr(configuration_of(item)).encode()):08x}"


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(items):
    """Sort by group. Groups with many modules start first, and destructive modules end a group."""
    groups = {item: group_of(item) for item in items if item.nodeid.startswith("tests/cluster/")}
    for item, group in groups.items():
        item.add_marker(pytest.mark.xdist_group(group))
    modules = Counter(group for group, _ in {(group, item.module) for item, group in groups.items()})
    yield

    def place(item):
        group = groups.get(item)
        if group is None or "configuration" not in item.fixturenames:
            return item.nodeid.partition("::")[0].count("/"), "", False, ""  # the long modules are at the top level
        return -modules[group], group, alters_cluster(item.module), item.module.__name__

    items.sort(key=place)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    """Add the cluster's latest drops to a failed test's report, to explain a rare lost packet."""
    report = yield
    cluster = item.funcargs.get("cluster") or item.funcargs.get("shared_cluster")
    if report.failed and report.when == "call" and isinstance(cluster, LocalCluster):
        command = f"--cluster {cluster.layout.name} observe --verdict DROPPED --last 15"
        try:
            run = run_cilia(*command.split(), timeout_seconds=15)
            report.sections.append(("Latest drops", run.stdout + run.stderr))
        except (subprocess.TimeoutExpired, OSError) as error:
            report.sections.append(("Latest drops", f"not available: {error}"))
    return report


@pytest.fixture(scope="package")
def cluster_pool():
    pool = ClusterPool()
    try:
        yield pool
    finally:
        pool.close()


@pytest.fixture(scope="module", autouse=True)
def no_idle_cluster(cluster_pool, request):
    """Stop the pool's cluster before a module that starts its own: an idle one costs CPU time."""
    tests = (item for item in request.session.items if item.module is request.module)
    if not any("configuration" in item.fixturenames for item in tests):
        cluster_pool.close()


@pytest.fixture(scope="module")
def configuration(request):
    return configurations_of(request.module)[getattr(request, "param", "")]


@pytest.fixture(scope="module")
def shared_cluster(cluster_pool, configuration, request):
    with cluster_pool.lend(configuration, alters_cluster=alters_cluster(request.module)) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared_cluster):
    yield shared_cluster
    clear(shared_cluster)
    shared_cluster.check_logs()


@pytest.fixture
def policies(cluster):
    return Policies(cluster)
