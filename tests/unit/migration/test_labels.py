"""Tests what ``cilia migrate check`` says about labels that Cilium's identities lack."""

import pytest

from cilia.contracts.migration import Support
from tests.unit.cli.commands.test_migrate_check import check, manifest  # noqa: F401


@pytest.mark.parametrize(("key", "support"), [("pod-template-hash", Support.DIFFERENT), ("app", Support.UNCHANGED)])
def test_policy_differs_if_it_selects_by_a_label_that_cilium_ignores(check, key, support):  # noqa: F811
    spec = f"{{endpointSelector: {{}}, ingress: [{{fromEndpoints: [{{matchLabels: {{{key}: a}}}}]}}]}}"
    (finding,) = check({"a.yaml": manifest("CiliumNetworkPolicy", spec)}).findings
    assert (finding.support, f"label {key} takes effect" in finding.detail) == (support, key != "app")
