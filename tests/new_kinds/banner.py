"""An example kind for the loadbalancer component: a text that is only stored."""

from typing import ClassVar

from cilia.contracts.specs import Spec
from cilia.manifests.documents import Mapping
from cilia.manifests.formats import Format
from cilia.manifests.schemas import TEXT, closed_spec
from cilia.model.balancing.fields import read_spec


class BannerSpec(Spec, frozen=True, kw_only=True):
    kind: ClassVar[str] = "CiliumBanner"
    text: str


def read_banner(body: Mapping, name: str, namespace: str) -> BannerSpec:
    return BannerSpec(name=name, namespace=namespace, text=read_spec(body, "text").require("text").text())


FORMAT = Format(read_banner, closed_spec(text=TEXT))
