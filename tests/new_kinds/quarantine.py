"""An example kind for the policy component: it isolates the selected pods in all namespaces."""

from cilia.manifests.documents import Mapping
from cilia.manifests.formats import Format
from cilia.manifests.schemas import closed_spec
from cilia.model.policy.engine.rules import Spec
from cilia.model.policy.language.schemas.selectors import SELECTOR
from cilia.model.policy.language.selectors import kubernetes_key, read_subject


def read_quarantine(body: Mapping, _name: str, namespace: str) -> tuple[Spec, ...]:
    pods = body.require("spec").mapping().only("podSelector").require("podSelector")
    return (Spec(read_subject(pods, kubernetes_key, namespace), (), isolates_ingress=True, isolates_egress=True),)


FORMAT = Format(read_quarantine, closed_spec(podSelector=SELECTOR))
