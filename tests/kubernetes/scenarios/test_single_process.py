"""A running installation switches to one control-plane process, and back."""

import pytest

from tests.kubernetes.scenarios.installation import Installation
from tests.kubernetes.scenarios.shop import Shop
from tests.kubernetes.scenarios.test_hubble import first_line_of

pytestmark = pytest.mark.timeout(900)


def test_switching_control_plane_to_one_process_and_back_disturbs_no_traffic(
    installation: Installation, shop: Shop
) -> None:
    def switch(enabled: str) -> set[str]:
        with shop.undisturbed():
            installation.cluster.cilia("upgrade", "--wait", f"--set=singleProcess.enabled={enabled}")
            installation.settle()
        return {each["metadata"]["name"] for each in installation.get("deployments")["items"]}

    try:
        assert switch("true") == {"cilia-control-plane", "cilia-server"}
        shop.check_changes()
        with first_line_of(installation.cluster, "cilia", "--cluster", "k8s", "ui", "--port", "0") as link:
            assert link.partition("#token=")[2]
    finally:
        deployments = switch("false")
    assert deployments & {"cilia-policy", "cilia-control-plane"} == {"cilia-policy"}
    shop.check_changes()
