"""One cluster for all tests, with TLS on the bus and with encryption."""

import os
import shutil

import pytest

from laboratory.cluster import LocalCluster
from laboratory.programs.envoy import envoy_path
from tests.cluster.http.web import serving
from tests.gateway.cluster.site import OBJECTS, Site


@pytest.fixture(scope="package")
def site(tmp_path_factory):
    directory = tmp_path_factory.mktemp("gateway")
    shutil.copy(envoy_path(), envoy := directory / "envoy")
    settings = {"proxy-envoy": str(envoy)}
    cluster = LocalCluster.up(
        f"gw{os.getpid()}", external_host=True, secure=True, encrypt=True, agent_settings=settings, forks=True
    )
    try:
        made = Site(cluster, envoy)
        with serving(made.web) as made.seen:
            made.renew_certificate()
            made.apply(OBJECTS)
            yield made
    finally:
        shutil.copytree(cluster.layout.log("etcd").parent, directory / "logs")
        cluster.down()
        envoy.unlink()
