"""Structs common to all Kubernetes kinds. Undeclared fields are skipped and use no memory."""

from msgspec import Raw, Struct


class Part(Struct, frozen=True, rename="camel", gc=False):
    """Base of objects and their parts, in Kubernetes' spelling."""


class Metadata(Part, frozen=True):
    """Metadata of an object; a bookmark has only its version."""

    name: str = ""
    namespace: str = ""
    uid: str = ""
    resource_version: str = ""
    generation: int = 0

    @property
    def key(self) -> str:
        """``namespace/name``, or the name alone where the kind has no namespaces."""
        return f"{self.namespace}/{self.name}" if self.namespace else self.name


class Object(Part, frozen=True):
    """An object of any kind."""

    metadata: Metadata


class ListMetadata(Part, frozen=True, rename={"resource_version": "resourceVersion", "rest": "continue"}):
    """Metadata of a page."""

    resource_version: str
    rest: str = ""
    """Token of the next page; empty: this is the last."""


class Page(Part, frozen=True):
    """Page of a list. Its items hold on to the bytes of all of it."""

    metadata: ListMetadata
    items: tuple[Raw, ...] | None


class WatchEvent(Part, frozen=True):
    """Line of a watch: ADDED, MODIFIED, DELETED, BOOKMARK, or ERROR with a :class:`Status`."""

    type: str
    object: Raw


class Details(Part, frozen=True):
    """Object that a refusal is about."""

    name: str = ""


class Status(Part, frozen=True):
    """Refusal by the API server."""

    code: int = 0
    reason: str = ""
    message: str = ""
    details: Details = Details()
