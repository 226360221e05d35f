"""Reading of stored pools."""

import msgspec
from msgspec.structs import replace

from cilia.model.balancing.parse import parse_objects
from services.loadbalancer.state.readers import read_object

POOL = """
apiVersion: cilium.io/v2
kind: CiliumLoadBalancerIPPool
metadata: {name: public}
spec: {blocks: [{cidr: 203.0.113.0/24}], serviceSelector: {matchLabels: {}}}
"""


def test_stored_lb_ip_pool_with_null_label_loads_as_disabled(caplog):
    (pool,) = parse_objects(POOL)
    assert read_object(pool.spec.key, msgspec.json.encode(pool)) == pool
    stored = replace(pool, document=pool.document.replace('"matchLabels":{}', '"matchLabels":{"team":null}'))
    assert read_object(pool.spec.key, msgspec.json.encode(stored)).spec == replace(pool.spec, is_disabled=True)
    assert "label 'team' has no value" in caplog.text
