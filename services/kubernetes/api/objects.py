"""Structs common to all Kubernetes kinds. Undeclared fields are skipped and use no memory."""

from msgspec import Raw, Struct


class Part(Struct, frozen=True, rename="camel", gc=False):
    """Base class of Kubernetes objects and their parts, with camelCase JSON fields."""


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
    """The continue token for the next page; empty on the last page."""


class Page(Part, frozen=True):
    """A page of a list response. Each item keeps the bytes of the entire page in memory."""

    metadata: ListMetadata
    items: tuple[Raw, ...] | None


class WatchEvent(Part, frozen=True):
    """Line of a watch: ADDED, MODIFIED, DELETED, BOOKMARK, or ERROR with a :class:`Status`."""

    type: str
    object: Raw


class StatusDetails(Part, frozen=True):
    """The object that an error response refers to."""

    name: str = ""


class Status(Part, frozen=True):
    """An error response of the API server."""

    code: int = 0
    reason: str = ""
    message: str = ""
    details: StatusDetails = StatusDetails()
