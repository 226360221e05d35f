"""Gateways without Kubernetes, from `cilia apply` to an external client."""

import pytest

pytest.register_assert_rewrite("tests.gateway.cluster.site")
