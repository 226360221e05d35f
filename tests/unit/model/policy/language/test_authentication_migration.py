"""``migrate check`` reports how each authentication mode differs from Cilium's."""

import pytest

from cilia.contracts.migration import Support
from cilia.manifests.texts import read_documents
from cilia.migration.objects import check_objects
from tests.unit.model.policy.mesh import app, document, rule


@pytest.mark.parametrize(("mode", "text"), [("required", "needs WireGuard"), ("disabled", "does not exempt")])
def test_migration_check_reports_how_authentication_mode_differs_from_cilium(mode, text):
    policy = document(ingress=[rule(app("web")) | {"authentication": {"mode": mode}}])
    (finding,) = check_objects(read_documents(policy, "db.json"))
    assert finding.support is Support.DIFFERENT
    assert text in finding.detail
