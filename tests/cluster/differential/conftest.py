"""One cluster for each routing mode. All modules share its pods, servers and policies."""

import os

import pytest

from laboratory.pool import Configuration, start_cluster
from laboratory.programs.envoy import envoy_path
from tests.cluster.differential.site import Site


@pytest.fixture(scope="package", params=["overlay", "native"])
def cluster(request):
    settings = ("proxy-envoy", str(envoy_path())), ("flow-metrics-context", "source_namespace")
    configuration = Configuration(nodes=2, external_host=True, routing=request.param, agent_settings=settings)
    started = start_cluster(f"diff-{os.getpid()}", configuration)
    yield started
    started.down()


@pytest.fixture(scope="package")
def site(cluster, tmp_path_factory):
    with Site(cluster, tmp_path_factory.mktemp("site")) as opened:
        opened.start()
        yield opened
