"""Keys in etcd, one prefix per owning service; values are JSON unless said otherwise.

``<root>`` is ``cilia/v1/<cluster>``. A key stays until its writer removes it; only a leader's goes
with its lease. Who removes a node (ipam) removes its blocks and endpoints in the same transaction.

=============================================  =========================  =========  ==============
key                                            value                      lease      writer
=============================================  =========================  =========  ==============
``<root>/histories/<service>``                 number of etcd's history   none       each service,
                                               (text), since a restore               after a restore
``<root>/nodes/<node>``                        :class:`~.tables.Node`     none       ipam
``<root>/ipam/pools/<pool>``                   :class:`~.tables.Pool`     none       ipam
``<root>/ipam/blocks/<pool>/<address>-<len>``  :class:`Block`             none       ipam
``<root>/ipam/held/<node>``                    :class:`FormerGrant`       none       ipam
``<root>/ipam/stale/<node>``                   :class:`~.tables.          none       ipam
                                               Staleness`
``<root>/identities/id/<number>``              canonical labels (text)    none       identity
``<root>/identities/value/<labels>``           the number (text)          none       identity
``<root>/identities/ref/<number>/<holder>``    empty                      none       identity
``<root>/identities/unused/<number>``          empty                      none       identity
``<root>/identities/numbering``                :class:`~.identities.      none       identity
                                               Numbering`
``<root>/endpoints/<node>/<id>``               :class:`~.tables.Endpoint` none       identity; ipam
                                                                                     with the node
``<root>/operator/findings/<kind>/<subject>``  :class:`~.tables.Finding`  none       operator
``<root>/policies/<kind>/<namespace>/<name>``  :class:`~.tables.          none       policy
                                               PolicyObject`
``<root>/policy-cause``                        :class:`Cause` of the      none       policy
                                               newest change of policies
``<root>/services/<kind>/<namespace>/<name>``  :class:`~.service_objects. none       loadbalancer
                                               ServiceObject`
``<root>/loadbalancer/...``                    allocations, marks and     none       loadbalancer
                                               health; only Kubernetes'
                                               watcher reads, allocations
``<root>/fences/<owner>``                      empty: its revision is     none       kubernetes
                                               a :class:`~.origins.
                                               Fence`'s token
``<root>/progress/<service>``                  empty: written to go on     none       each service
``<root>/leaders/<service>``                   replica's name             replica    each service
``cilia/history/v1/<cluster>/policies/         zlib of a                  none       policy
<time>-<random>``                              :class:`~.history.
                                               PolicyRevision`
``cilia/history/v1/<cluster>/services/...``    likewise                   none       loadbalancer
``cilia/flows/v1/<cluster>/<time>-<random>``   zlib of a list of          none       recorder
                                               :class:`~.flows.
                                               RecordedFlow`
``cilia/flows/v1/<cluster>/summary``           :class:`RecordSummary`     none       recorder
=============================================  =========================  =========  ==============

The service mesh writes these (:mod:`cilia.contracts.mesh`); ``<export>`` is
``cilia/export/v1/<cluster>``, and all that remote clusters may read.

==========================================================  =====================================
key                                                         value
==========================================================  =====================================
``<export>/membership``, ``<export>/pulse``                 ``Membership``, ``Pulse``
``<export>/nodes/<node>``                                   ``Node``
``<export>/identities/<number>``                            canonical labels (text)
``<export>/endpoints/<node>/<id>``                          ``Endpoint``
``<export>/backends/<namespace>/<name>/<address>``          ``SharedBackend``
``<root>/mesh/remotes/<remote>``                            ``Remote``
``<root>/mesh/standings/<remote>``                          ``Standing``
``<root>/mesh/nodes/<remote>/<node>``                       as in its export, but that nodes have
``<root>/mesh/identities/<remote>/<number>``                our names, and identities the label
``<root>/mesh/endpoints/<remote>/<node>/<id>``              of their cluster; one more identity,
``<root>/mesh/backends/<remote>/<namespace>/<name>/<address>``  of its unknown pods, has no other
``cilia/secrets/v1/<cluster>/<remote>``                     ``PeerCredentials``; mesh alone reads
==========================================================  =====================================
"""

from msgspec import Struct

from cilia.contracts.ids import EndpointId, Identity, NodeName


class Block(Struct, frozen=True):
    """A block of pod addresses granted to a node."""

    cidr: str
    node: NodeName
    pool: str
    granted_ns: int = 0
    """Unix time in ns of its grant."""


class Cause(Struct, frozen=True):
    """Cause of a change of policies, written in its transaction, so that mirrors know it even for
    deletions.
    """

    traceparent: str
    """W3C trace context of the request."""
    accepted_ns: int
    """Unix time in ns."""


class FormerGrant(Struct, frozen=True):
    """Blocks that a node was granted last; they outlive its row, for a node that returns."""

    cidrs: tuple[str, ...]
    removed_ns: int = 0
    """Unix time in ns at which the node was removed; 0: it is a member."""


class RecordSummary(Struct, frozen=True):
    """Extent of the recorder's record as a whole."""

    since_ns: int
    """Unix time in ns since which flows are recorded."""
    evicted: int = 0
    """Number of distinct flows that had to make room."""


class ExportKeys:
    """Keys of a cluster's export."""

    def __init__(self, cluster: str) -> None:
        self.root = f"cilia/export/v1/{cluster}/"
        self.membership = self.root + "membership"
        self.pulse = self.root + "pulse"
        self.nodes = self.root + "nodes/"
        self.identities = self.root + "identities/"
        self.endpoints = self.root + "endpoints/"
        self.backends = self.root + "backends/"


class Keys:
    """Keys of one cluster."""

    def __init__(self, cluster: str) -> None:
        self.root = f"cilia/v1/{cluster}/"
        self.histories = self.root + "histories/"
        self.nodes = self.root + "nodes/"
        self.ipam = self.root + "ipam/"
        self.pools = self.ipam + "pools/"
        self.blocks = self.ipam + "blocks/"
        self.former_grants = self.ipam + "held/"
        self.stale = self.ipam + "stale/"
        self.all_identities = self.root + "identities/"
        """Prefix of all that is kept of identities."""
        self.identities = self.all_identities + "id/"
        self.identity_values = self.all_identities + "value/"
        self.identity_refs = self.all_identities + "ref/"
        self.identities_unused = self.all_identities + "unused/"
        self.numbering = self.all_identities + "numbering"
        self.endpoints = self.root + "endpoints/"
        self.findings = self.root + "operator/findings/"
        self.policies = self.root + "policies/"
        self.policy_cause = self.root + "policy-cause"
        self.policy_revisions = f"cilia/history/v1/{cluster}/policies/"
        """Prefix outside of the root, so that those who mirror the root are spared the history."""
        self.services = self.root + "services/"
        self.loadbalancer = self.root + "loadbalancer/"
        self.allocations = self.loadbalancer + "allocations/"
        """Prefix before ``<namespace>/<name>``; the field ``service`` is a service's row."""
        self.service_revisions = f"cilia/history/v1/{cluster}/services/"
        self.flows = f"cilia/flows/v1/{cluster}/"
        """Prefix outside of the root, so that those who mirror the root are spared the flows."""
        self.flow_summary = self.flows + "summary"
        self.mesh = self.root + "mesh/"
        """Prefix of what is kept of remote clusters; in those below, the remote's name follows."""
        self.remotes = self.mesh + "remotes/"
        self.standings = self.mesh + "standings/"
        self.remote_nodes = self.mesh + "nodes/"
        self.remote_identities = self.mesh + "identities/"
        self.remote_endpoints = self.mesh + "endpoints/"
        self.remote_backends = self.mesh + "backends/"
        self.secrets = f"cilia/secrets/v1/{cluster}/"
        self.export = ExportKeys(cluster)
        self.leaders = self.root + "leaders/"
        self.fences = self.root + "fences/"
        self._progress = self.root + "progress/"

    def node(self, node: NodeName) -> str:
        """Key of a node."""
        return self.nodes + node

    def pool(self, pool: str) -> str:
        """Key of a pool."""
        return self.pools + pool

    def block(self, pool: str, cidr: str) -> str:
        """Key of a block; the slash of the CIDR becomes a dash."""
        return f"{self.blocks}{pool}/{cidr.replace('/', '-')}"

    def former_grant(self, node: NodeName) -> str:
        """Key of the blocks that a node was granted last."""
        return self.former_grants + node

    def stale_node(self, node: NodeName) -> str:
        """Key of the mark of a node whose agent is silent."""
        return self.stale + node

    def endpoints_of(self, node: NodeName) -> str:
        """Prefix of the endpoints of a node."""
        return f"{self.endpoints}{node}/"

    def identity(self, identity: Identity) -> str:
        """Key of an identity's labels."""
        return f"{self.identities}{identity}"

    def identity_value(self, canonical_labels: str) -> str:
        """Key under which a label set's number is found."""
        return self.identity_values + canonical_labels

    def identity_ref(self, identity: Identity, holder: str) -> str:
        """Key of one holder's reference to an identity."""
        return f"{self.identity_refs}{identity}/{holder}"

    def identity_unused(self, identity: Identity) -> str:
        """Key of the mark of an identity that awaits its deletion; its next user removes it."""
        return f"{self.identities_unused}{identity}"

    def endpoint(self, node: NodeName, endpoint: EndpointId) -> str:
        """Key of an endpoint."""
        return f"{self.endpoints_of(node)}{endpoint}"

    def finding(self, name: str) -> str:
        """Key of a finding."""
        return self.findings + name

    def policy(self, object_key: str) -> str:
        """Key of a policy object (:func:`~.tables.policy_object_key`)."""
        return self.policies + object_key

    def history(self, service: str) -> str:
        """Key of the newest history of etcd in which a service has all of its rows."""
        return self.histories + service

    def progress(self, service: str) -> str:
        """Key that a service writes to have a newer revision below the root."""
        return self._progress + service

    def fence(self, owner: str) -> str:
        """Key by which Kubernetes' watcher voids its former requests to an owner."""
        return self.fences + owner

    def leader(self, service: str) -> str:
        """Key whose holder publishes a service's tables."""
        return self.leaders + service
