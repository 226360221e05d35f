"""A sample application that must survive faults: a Service with a policy and pods on both nodes."""

from collections.abc import Iterator
from contextlib import contextmanager

from laboratory.wait import block_until
from tests.kubernetes.scenarios.manifests import SERVICE_PORT, admit, of_app, pod, service
from tests.kubernetes.scenarios.namespace import SECONDS, Namespace
from tests.kubernetes.scenarios.traffic import is_kept_from, reaches, steady_requests, wait_for_answers


class Shop:
    """``web`` on node2 behind its service admits ``client`` on node1, and not ``stranger``."""

    def __init__(self, namespace: Namespace) -> None:
        self.namespace = namespace
        namespace.apply(service("web"), admit("web", of_app("client")))
        pods = (pod("client", "node1"), pod("stranger", "node1"), pod("web", "node2"))
        self.client, self.stranger, self.web = namespace.start(*pods)
        self.address = namespace.cluster_ips("web")[0]
        self.check()

    def check(self) -> None:
        """Wait until the client is served, and the stranger isn't."""
        block_until(lambda: reaches(self.client, self.web), seconds=SECONDS)
        wait_for_answers(self.client, self.address, SERVICE_PORT, {"web"})
        block_until(lambda: is_kept_from(self.stranger, self.web))

    def check_changes(self) -> None:
        """Show that a change of policy takes effect, and so does its end."""
        self.open()
        block_until(lambda: reaches(self.stranger, self.web), seconds=SECONDS)
        self.namespace.apply(admit("web", of_app("client")))
        self.check()

    def open(self) -> None:
        """Admit the stranger, too."""
        self.namespace.apply(admit("web", of_app("client"), of_app("stranger")))

    @contextmanager
    def undisturbed(self) -> Iterator[None]:
        """Fail unless each request of the client during the block is answered."""
        with steady_requests(self.client, self.address, SERVICE_PORT) as answers:
            yield
        assert None not in answers, f"{answers.count(None)} of {len(answers)} requests were lost"

    def check_new_pod(self, name: str) -> None:
        """Check that changes take effect, and that a new pod gets its network."""
        self.check_changes()
        (late,) = self.namespace.start(pod(name, "node2"))
        block_until(lambda: reaches(self.client, late))
