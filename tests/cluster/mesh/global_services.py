"""Helpers that create global Services and find out which backends serve them."""

from contextlib import closing

from cilia.contracts.services import SERVICES
from laboratory.balancing.clients import ClientPath, distinct_flow
from laboratory.balancing.manifests import PORT, Manifest, service
from laboratory.wait import block_until
from tests.cluster.mesh.extent import COUNTS
from tests.cluster.mesh.stage import MeshFixture, Site
from tests.cluster.mesh.traffic import ways

SAMPLES = 60
"""Flows by each way: one of three backends is missed once in ten billion times."""


def global_service(name: str = "web", app: str = "web", **annotations: str) -> Manifest:
    return service(name, {"global": "true", **annotations}, type="NodePort", selector={"app": app})


def ways_to(site: Site, name: str = "web") -> list[ClientPath]:
    """Return the ways of a cluster's client to a service."""
    return ways(site.client, site.services.read(SERVICES)[f"shop/{name}"].cluster_ips, PORT)


def wait_for_backends(by: list[ClientPath], *sites: Site) -> None:
    """Wait until new flows get the webs of exactly these clusters, by each way."""
    wanted = {site.web.name for site in sites}
    for way in by:
        seen: set[str] = set()

        def is_so(way: ClientPath = way, seen: set[str] = seen) -> bool:
            seen.clear()
            seen.update(_sample(way))
            return seen == wanted

        try:
            block_until(is_so)
        except AssertionError:
            raise AssertionError(f"{way} gets {seen}, not {wanted}") from None


def _sample(way: ClientPath) -> set[str]:
    seen = set()
    for _ in range(SAMPLES):
        COUNTS["flows to global services"] += 1
        try:
            with closing(distinct_flow(way, seconds=1)) as flow:
                seen.add(flow.ask().backend)
        except OSError as error:
            return {repr(error)}
    return seen


def offer_remote_services(stage: MeshFixture) -> list[ClientPath]:
    """Give each cluster a global service that only it has backends of; return the others' ways."""
    stage.everywhere(
        lambda site: site.services.apply(
            *(global_service(f"of-{owner}", "web" if owner is site else "none") for owner in stage)
        )
    )
    found = []
    for site in stage:
        for owner in site.others:
            wait_for_backends(by := ways_to(site, f"of-{owner}"), owner)
            found += by
    return found
