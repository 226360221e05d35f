"""Tests what clusters tell each other about the labels that identities omit."""

import msgspec

from cilia.contracts.pod_criteria import Relabelling, relabelling_key
from cilia.contracts.tables import Endpoint
from services.mesh.imports.rows import Refusal, read_row
from tests.unit.mesh.exports.test_selection import EXPORT, cache_of
from tests.unit.mesh.home import WEB, encode, home
from tests.unit.mesh.imports.exports import BOUNDS, endpoint
from tests.unit.mesh.imports.test_rows import stored
from tests.unit.mesh.replica import KEYS


def test_export_has_the_keys_that_local_selectors_need_and_no_values_of_omitted_labels() -> None:
    pod = Endpoint("n1", 9, WEB, "10.1.0.9", omitted_labels=("k8s:customer=secret",))
    record = Relabelling(shared=(("shop", "pod-template-hash"),))
    rows = home(KEYS) | {relabelling_key(KEYS): encode(record), KEYS.endpoints + "n1/9": encode(pod)}
    wanted = cache_of(rows).choice.backlog.wanted
    assert msgspec.json.decode(wanted[EXPORT.endpoints + "n1/9"], type=Endpoint).omitted_labels == ("k8s:customer",)
    exported = EXPORT.selectors.removeprefix(EXPORT.root), wanted[EXPORT.selectors]
    assert stored(exported) == b'[["shop","pod-template-hash"]]'


def test_import_refuses_malformed_keys_and_drops_a_twin_identity() -> None:
    for row in (("selectors/other", b"[]"), ("selectors/keys", b'["a"]'), ("selectors/keys", b'[["a/b","c"]]')):
        assert isinstance(read_row(BOUNDS, *row), Refusal)
    assert stored(endpoint(twin_identity=300)) == stored(endpoint())
