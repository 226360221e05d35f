"""Finds the pods of Cilia's components, and reads their settings."""

from typing import Final

from cilia.commands.kubernetes.objects import ApiStruct, Items
from cilia.commands.kubernetes.programs import Programs

ALL_COMPONENTS: Final = "--selector=app.kubernetes.io/name=cilia"


class _Metadata(ApiStruct, frozen=True):
    name: str
    deletion_timestamp: str = ""


class _EnvVar(ApiStruct, frozen=True):
    name: str
    value: str = ""


class _Container(ApiStruct, frozen=True):
    env: tuple[_EnvVar, ...] = ()


class _Spec(ApiStruct, frozen=True):
    containers: tuple[_Container, ...]
    node_name: str = ""


class _Condition(ApiStruct, frozen=True):
    type: str
    status: str


class _Status(ApiStruct, frozen=True):
    conditions: tuple[_Condition, ...] = ()


class Pod(ApiStruct, frozen=True):
    """A Pod."""

    metadata: _Metadata
    spec: _Spec
    status: _Status = _Status()

    @property
    def is_ready(self) -> bool:
        """Whether the pod is ready and is not being deleted."""
        return _Condition("Ready", "True") in self.status.conditions and not self.metadata.deletion_timestamp

    @property
    def environment(self) -> dict[str, str]:
        """The environment variables of all its containers, in which ``$$`` is an escaped ``$``."""
        variables = (each for container in self.spec.containers for each in container.env)
        return {each.name: each.value.replace("$$", "$") for each in variables}

    def environment_of(self, component: str) -> dict[str, str]:
        """Return the variables that apply to one component, named as in a pod of its own."""
        prefix, shared = f"CILIA_{component.upper()}__", self.environment
        return shared | {name.replace(prefix, "CILIA_"): shared[name] for name in shared if name.startswith(prefix)}


def selector_of(component: str) -> str:
    """Return kubectl's option that selects a component's objects."""
    return f"{ALL_COMPONENTS},app.kubernetes.io/component={component}"


def find_pods(programs: Programs, component: str) -> tuple[Pod, ...]:
    """Return all pods of a component."""
    return programs.get(Items[Pod], "pods", selector_of(component)).items


def control_plane_pods(programs: Programs, component: str) -> list[Pod]:
    """Return the pods of ``cilia-control-plane`` that run a component."""
    pods = find_pods(programs, "control-plane")
    return [pod for pod in pods if component in pod.environment.get("CILIA_COMPONENTS", "").split(",")]


def ready_pods(programs: Programs, component: str) -> list[Pod]:
    """Return the ready pods of a component."""
    return [pod for pod in find_pods(programs, component) if pod.is_ready]
