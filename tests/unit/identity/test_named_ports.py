"""Named ports come from agents, and become labels of an identity."""

import pytest

from cilia.contracts.ids import EndpointId, Identity, NamedPort, NodeName
from cilia.contracts.tables import Endpoint
from cilia.runtime.errors import Refused
from services.identity.requests import check_endpoint


@pytest.mark.parametrize(
    "port",
    [("a;reserved:host=;b", "TCP", 80), ("http", "TCP;A", 80), ("http", "TCP", 1 << 64), ("a" * 64, "TCP", 80)],
)
def test_invalid_named_port_is_rejected(port: NamedPort) -> None:
    with pytest.raises(Refused) as refused:
        check_endpoint(Endpoint(NodeName("n1"), EndpointId(1), Identity(0), "10.0.0.2", named_ports=(port,)))
    assert refused.value.problem.field == "endpoint.named_ports"
