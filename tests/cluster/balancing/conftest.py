"""A cluster that the Service tests share. Each test starts without Services and policies.

Its pods outlive a test, so do not combine it with the ``cluster`` fixture, which removes all pods.
"""

from collections.abc import Iterator
from contextlib import closing

import pytest

from cilia.cli.localcluster.cluster import LocalCluster
from laboratory.balancing.site import Site
from laboratory.policies import Policies
from laboratory.pool import clear


class SharedSite:
    """Site of a module, made anew after a test that took one of its pods away."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._site = Site(cluster)

    def get(self) -> Site:
        site = self._site
        if site.cluster.pods != [site.client, *site.web]:
            site.close()
            clear(site.cluster)
            self._site = Site(site.cluster)
        return self._site

    def close(self) -> None:
        self._site.close()


@pytest.fixture(scope="module")
def shared_site(shared_cluster: LocalCluster) -> Iterator[SharedSite]:
    with closing(SharedSite(shared_cluster)) as shared:
        yield shared


@pytest.fixture
def site(shared_site: SharedSite) -> Iterator[Site]:
    site = shared_site.get()
    for pod in site.web:
        site.backends.serve(pod)
    yield site
    site.services.delete_all()
    site.route_via("node1")
    for pod in [pod for pod in site.cluster.pods if pod not in (site.client, *site.web)]:
        site.remove(pod)


@pytest.fixture
def policies(site: Site) -> Iterator[Policies]:
    yield Policies(site.cluster)
    Policies(site.cluster).delete_all()
