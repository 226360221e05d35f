"""Stores a stricter version of a policy that is refused (:mod:`cilia.model.policy.reduction`)."""

from contextlib import suppress

from cilia.client.policy_fitting import find_fit
from cilia.manifests.documents import Value
from cilia.runtime.errors import Refused
from services.kubernetes.imports.inventory import Inventory
from services.kubernetes.imports.owners import Client


async def store_reduced(client: Client, inventory: Inventory, key: str, source: Value) -> tuple[str, bool]:
    """Return the document that stands in for a source, if any, and whether a retry may improve it.

    Raises:
        Unavailable: etcd or the policy component does not respond.
    """
    stored = await inventory.read_document(key)
    fit = await find_fit(key, source, stored, client.dry_run_policy)
    for document in fit.documents:
        with suppress(Refused):  # the cluster may have changed since the dry run
            if document != stored:
                await client.apply([document], allow_overflow=True)
            return document, fit.best not in ("", document)
    return "", bool(fit.best or fit.documents)
