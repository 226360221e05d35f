"""Kubernetes Secrets that policies name."""

import pytest

from cilia.contracts.secrets import DeleteSecret, SecretChanged
from cilia.runtime.errors import Refused
from laboratory.certificates import secret_manifest
from laboratory.requests import ask
from laboratory.wait import wait_until
from services.policy.secrets.store import SecretStore
from tests.services.test_secrets import naming, wait_warning


async def test_only_permitted_kubernetes_secrets_referenced_by_policies_are_synced(rig, monkeypatch):
    async def wait_copy(value):
        async def holds():
            found = {name: row.secret.items for name, row in (await store.read()).rows.items()}
            return found == ({"shop/a": {"x": value}} if value else {})

        await wait_until(holds)

    monkeypatch.setattr("services.policy.secrets.requests.BEACON_SECONDS", 0.05)
    store, api, bus = SecretStore(rig.stage.kvstore, rig.keys), rig.api, rig.stage.bus
    api.apply(naming("a", "b"), *(secret_manifest(f"shop/{name}", {"x": b"1"}) for name in "abc"))
    readable = {"policy_secrets": "shop/a,shop/c", "bgp_secrets_namespace": "shop"}  # only BGP may read shop/b
    async with rig.stage.inside("kubernetes", api_kubeconfig=str(api.kubeconfig), **readable):
        await wait_copy(b"1")
        await wait_warning(bus, "kubernetes", "shop/b is not imported: add it to the Helm value policySecrets")
        with pytest.raises(Refused, match="managed with kubectl"):
            await ask(bus, "policy", "secret-delete", DeleteSecret("shop/a", "ann"), SecretChanged)
        api.apply(secret_manifest("shop/a", {"tls.crt": b"broken"}))
        await wait_warning(bus, "kubernetes", "shop/a is not imported: item 'tls.crt' is not a valid")
        await wait_copy(b"1")
        api.apply(secret_manifest("shop/a", {"x": b"2"}))
        await wait_copy(b"2")
        api.delete("Secret", "shop/a")
        await wait_copy(None)
        api.apply(secret_manifest("shop/a", {"x": b"3"}))
        await wait_copy(b"3")
        api.delete("CiliumNetworkPolicy", "shop/web")
        await wait_copy(None)
    asked = {(call.key, call.query.get("fieldSelector")) for call in api.calls if call.plural == "secrets"}
    assert asked == {("shop", "metadata.name=a"), ("shop/a", None)}
