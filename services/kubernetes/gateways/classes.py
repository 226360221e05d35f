"""Creates the GatewayClass and the IngressClass ``cilium`` whenever they are missing.

The chart cannot contain them: the CRD may come later, and Helm refuses to install an object that
belongs to Cilium's release.
"""

import json
from contextlib import suppress
from typing import Final

from cilia.contracts.gateways import CONTROLLER_NAME
from cilia.model.gateway.inputs import CLASS_NAME, INGRESS_CONTROLLER
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.errors import Unavailable
from services.kubernetes.api.client import Request
from services.kubernetes.api.errors import Conflict
from services.kubernetes.api.objects import Object
from services.kubernetes.api.optional import OptionalReflector
from services.kubernetes.api.resources import Resource
from services.kubernetes.api.writer import Patch, Writer
from services.kubernetes.gateways.manifests import owner_reference
from services.kubernetes.gateways.ownership import DEFAULT_CLASS, is_ours
from services.kubernetes.imports.sources import Sources

RETRY_SECONDS: Final = 1.0
_ROLES: Final = Resource("rbac.authorization.k8s.io/v1", "ClusterRole", "clusterroles")
_SPECS: Final = {
    "GatewayClass": {"controllerName": CONTROLLER_NAME},
    "IngressClass": {"controller": INGRESS_CONTROLLER},
}
_OWNERS: Final = {"GatewayClass": "cilia-gateway-api", "IngressClass": "cilia-ingress"}
"""The chart's ClusterRoles. Kubernetes deletes a class with its role, when it is disabled."""


class OwnClass:
    """Keeps the class ``cilium`` of one kind.

    Attributes:
        warning: Why the class is not as desired, for ``cilia status``.
    """

    def __init__(self, api: Writer, sources: Sources, kind: str, *, is_default: bool = False) -> None:
        self.kind, self.warning = kind, ""
        self._api, self._sources, self._is_default = api, sources, is_default
        self._classes = sources.reflectors[kind]

    async def run(self) -> None:
        """Keep the class until cancelled."""
        await self._classes.complete.wait()
        wakeup = Wakeup()
        with self._classes.subscribe(lambda _: wakeup.set(), from_now=True):
            while True:
                try:
                    with suppress(Conflict):
                        self.warning = await self._sync()
                except Unavailable as error:
                    self.warning = f"failed to write the {self.kind} {CLASS_NAME}, will retry: {error}"
                await wakeup.wait(None if CLASS_NAME in self._classes.objects and not self.warning else RETRY_SECONDS)

    async def _sync(self) -> str:
        classes, found = self._classes, self._classes.objects.get(CLASS_NAME)
        if found is None:
            if not (isinstance(classes, OptionalReflector) and classes.absence):
                await self._create()
        elif not is_ours(self._sources.get, f"{self.kind}//{CLASS_NAME}"):
            return f"the {self.kind} {CLASS_NAME} belongs to another controller"
        elif self._is_default != (
            json.loads(found.document)["metadata"].get("annotations", {}).get(DEFAULT_CLASS) == "true"
        ):
            body = {"metadata": {"annotations": {DEFAULT_CLASS: "true" if self._is_default else None}}}
            path = classes.resource.path(CLASS_NAME)
            request = Request("PATCH", path, body=body, content_type=Patch.MERGE, fence=self._api.leading)
            await self._api.client.call(request, Object)
        return ""

    async def _create(self) -> None:
        name = _OWNERS[self.kind]
        role = await self._api.client.find(Request("GET", _ROLES.path(name)), name, Object)
        metadata = {
            "name": CLASS_NAME,
            "annotations": {DEFAULT_CLASS: "true"} if self._is_default else {},
            "ownerReferences": [owner_reference(_ROLES, role.metadata)] if role else [],
        }
        await self._api.create(self._classes.resource, {"metadata": metadata, "spec": _SPECS[self.kind]})
