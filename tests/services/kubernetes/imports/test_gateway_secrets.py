"""Kubernetes Secrets that gateways name."""

from cryptography.hazmat.primitives.asymmetric import rsa
from msgspec.json import encode

from cilia.contracts.gateway_secrets import MISSING, SecretAccess, access_keys, check_keys
from cilia.contracts.keys import Keys
from cilia.contracts.secrets import POLICY_SECRET_FETCH, FetchSecrets
from laboratory.certificates import secret_manifest, self_signed
from laboratory.wait import wait_until
from services.policy.secrets.store import SecretStore

ENABLED = {
    "gateways_ingress": "true",
    "gateways_namespace": "cilia-gateways",
    "gateways_image": "cilia",
    "helm_release": "system/cilia",
}


async def test_gateways_certificate_is_copied_and_renewed_but_stays_missing_for_policies(stage, api):
    async def wait_state(text, items, name="shop/a"):
        async def holds():
            check, rows = await stage.kvstore.get(check_keys(keys) + name), (await store.read()).rows
            return check and text in check.value.decode() and [each.secret.items for each in rows.values()] == [items]

        await wait_until(holds)

    async def is_forgotten():
        return not (await store.read()).rows and not (await stage.kvstore.range(check_keys(keys)))[0]

    keys, first, renewed = Keys(stage.cluster), self_signed("a.test", days=-1), self_signed("a.test")
    store, access = SecretStore(stage.kvstore, keys), access_keys(keys) + "shop/edge"
    async with stage.inside("policy"), stage.inside("kubernetes", api_kubeconfig=str(api.kubeconfig), **ENABLED):
        await stage.kvstore.put(access, encode(SecretAccess("Gateway/shop/edge", ("shop/a",), is_imported=True)))
        await wait_state(MISSING, {})
        for items, text, served in (
            ({"x": b"1"}, "has no item tls.crt", {}),
            (first | {"tls.crt": b"broken"}, "not a valid list of PEM", {}),
            (self_signed("a.test", key=rsa.generate_private_key(65537, 1024)), "at least 2048 bits", {}),
            (first, "expired on", first),
            (first | {"tls.key": renewed["tls.key"]}, "does not match its certificate; its previous version", first),
            (renewed | {"token": b"1"}, "{}", renewed),
        ):
            api.apply(secret_manifest("shop/a", items))
            await wait_state(text, served)
        names = ("gateway:shop/a", "shop/a")
        assert (await stage.bus.call(POLICY_SECRET_FETCH, FetchSecrets("n1", dict.fromkeys(names, 0)))).missing == names
        api.delete("Secret", "shop/a")
        await wait_state(MISSING, {})
        api.apply(secret_manifest(own := "system/cilia-admin", first))
        await stage.kvstore.put(access, encode(SecretAccess("Gateway/shop/edge", (own,), is_imported=True)))
        await wait_state("Cilia's own credentials", {}, own)
        await stage.kvstore.delete(access)
        await wait_until(is_forgotten)
