"""The etcd keys. Each prefix has one writing component; values are JSON unless noted.

``<root>`` is ``cilia/v1/<cluster>``. A key exists until its writer deletes it, unless it
expires with a lease. When ipam removes a node, it deletes the node's blocks and endpoints in the
same transaction.

=============================================  =========================  =========  ==============
key                                            value                      lease      writer
=============================================  =========================  =========  ==============
``<root>/histories/<service>``                 number of etcd's history   none       each component
                                               (text), since a restore               after a restore
``<root>/nodes/<node>``                        :class:`~.tables.Node`     none       ipam
``<root>/ipam/pools/<pool>``                   :class:`~.tables.Pool`     none       ipam
``<root>/ipam/blocks/<pool>/<address>-<len>``  :class:`Block`             none       ipam
``<root>/ipam/deleted/<address>``              history number (text)      a week     ipam
``<root>/ipam/encryption``                     :class:`~.encryption.Plan` none       ipam
``<root>/ipam/held/<node>``                    :class:`FormerGrant`       none       ipam
``<root>/ipam/labels/<node>``                  :class:`~.node_labels.     none       ipam
                                               NodeLabels`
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
``<root>/host-policy/...``                     see :class:`HostKeys`      none       policy
``<root>/secrets-version``                     empty: written with each   none       policy
                                               change of a secret
``cilia/policy-secrets/v1/<cluster>/           a secret with its values;  none       policy
<namespace>/<name>``                           read only by policy
``<root>/services/<kind>/<namespace>/<name>``  :class:`~.service_objects. none       loadbalancer
                                               ServiceObject`
``<root>/objects/<kind>/<namespace>/<name>``   ``PolicyObject``, for      none       the kind's
                                               kinds with an edition                 owner
``<root>/loadbalancer/...``                    allocations, marks and     none       loadbalancer
                                               health; the Kubernetes
                                               watcher reads allocations
``<root>/fences/<owner>``                      empty: its revision is     none       kubernetes
                                               a :class:`~.origins.
                                               Fence`'s token
``<root>/progress/<service>``                  empty: forces a revision   none       each component
``<root>/progress/policy/layout``              engine and its settings    none       policy
``<root>/progress/policy/flat-reader``        its time and name (text)   none       policy
``<root>/progress/<service>/format``           format version (text)      none       each component
``<root>/progress/policy/broken/<digest>``     a watcher's broken files   5 minutes  policy
``<root>/progress/policy/gateway-backends/     names of backends          none       policy
<gateway>/<node>``
``<root>/progress/policy/origin``              etcd's ID and history      none       policy
``<root>/progress/<service>/clear-secrets``    empty: do not encrypt      none       policy, mesh
``<root>/leaders/<service>``                   replica's name             replica    each component
``cilia/history/v1/<cluster>/policies/         zlib of a                  none       policy
<time>-<random>``                              :class:`~.history.
                                               PolicyRevision`
``cilia/history/v1/<cluster>/services/...``    zlib of a revision         none       loadbalancer
``cilia/flows/v1/<cluster>/<time>-<random>``   zlib of a list of          none       recorder
                                               :class:`~.flows.
                                               RecordedFlow`
``cilia/flows/v1/<cluster>/summary``           :class:`RecordSummary`     none       recorder
=============================================  =========================  =========  ==============

The identity component also writes the keys of :mod:`cilia.contracts.node_addresses` and
:mod:`cilia.contracts.pod_criteria`. The loadbalancer and policy components write those of
:mod:`cilia.contracts.gateway_secrets`.

The mesh component writes the following keys (:mod:`cilia.contracts.mesh`). ``<export>`` is
``cilia/export/v1/<cluster>``, the only prefix that remote clusters may read.

==========================================================  =====================================
key                                                         value
==========================================================  =====================================
``<export>/membership``, ``<export>/pulse``                 ``Membership``, ``Pulse``
``<export>/nodes/<node>``                                   ``Node``
``<export>/identities/<number>``                            canonical labels (text)
``<export>/endpoints/<node>/<id>``                          ``Endpoint``
``<export>/backends/<namespace>/<name>/<address>``          ``SharedBackend``
``<export>/encryption/progress``                            ``Progress``; absent while off
``<export>/selectors/keys``,                                label keys that the cluster's
``<root>/mesh/selectors/<remote>/keys``                     selectors need in remote identities
``<export>/gateways``, ``<root>/mesh/gateways/<remote>``    ``Gateways``, if they move
``<root>/mesh/generation``                                  etcd's cluster ID and its generation
``<root>/mesh/replicas/<address>``                          empty; leased by a local gateway
``<root>/mesh/encryption/<remote>/progress``                ``Progress``
``<root>/mesh/remotes/<remote>``                            ``Remote``
``<root>/mesh/standings/<remote>``                          ``Standing``
``<root>/mesh/nodes/<remote>/<node>``                       as in the export, but nodes have their
``<root>/mesh/identities/<remote>/<number>``                local names and identities have their
``<root>/mesh/endpoints/<remote>/<node>/<id>``              cluster's label; the identity for
``<root>/mesh/backends/<remote>/<namespace>/<name>/<address>``  unknown pods has only that label
``cilia/secrets/v1/<cluster>/<remote>``                     ``PeerCredentials``; read only by mesh
==========================================================  =====================================
"""

from msgspec import Struct

from cilia.contracts.ids import EndpointId, Identity, NodeName
from cilia.contracts.kinds import KINDS, edition_of, kind_of, kinds_of


class Block(Struct, frozen=True):
    """A block of pod addresses granted to a node."""

    cidr: str
    node: NodeName
    pool: str
    granted_ns: int = 0
    """Unix time in ns at which the block was granted."""


class Cause(Struct, frozen=True):
    """Origin of a policy change. It is written in the same transaction as the change, so that
    replicas that watch etcd have it even for deletions.
    """

    traceparent: str
    """W3C trace context of the request."""
    accepted_ns: int
    """Unix time in ns."""


class FormerGrant(Struct, frozen=True):
    """The blocks last granted to a node. They outlive its row, in case the node returns."""

    cidrs: tuple[str, ...]
    removed_ns: int = 0
    """Unix time in ns at which the node was removed; 0 while it is registered."""


class RecordSummary(Struct, frozen=True):
    """Summary of all flows that the recorder has stored."""

    since_ns: int
    """Unix time in ns at which recording started."""
    evicted: int = 0
    """Number of distinct flows that were evicted."""


class ExportKeys:
    """Builds the etcd keys of a cluster's export, which remote clusters read."""

    def __init__(self, cluster: str) -> None:
        self.root = f"cilia/export/v1/{cluster}/"
        self.membership = self.root + "membership"
        self.pulse = self.root + "pulse"
        self.nodes = self.root + "nodes/"
        self.identities = self.root + "identities/"
        self.endpoints = self.root + "endpoints/"
        self.backends = self.root + "backends/"
        self.encryption = self.root + "encryption/progress"
        self.selectors = self.root + "selectors/keys"
        self.gateways = self.root + "gateways"
        self.announcement = self.root + "announce/"
        """Never stored. A remote cluster announces its ``Gateways`` by reading this prefix followed
        by their JSON. The read is answered like that of any missing key.
        """


class HostKeys:
    """Builds the etcd keys of the host firewall, which only the policy component writes."""

    def __init__(self, root: str) -> None:
        self.root = root + "host-policy/"
        self.documents = self.root + "documents/"
        """Prefix followed by a digest. The value is a ``PolicyObject`` that versions refer to."""
        self.versions = self.root + "versions/"
        self.assignments = self.root + "assignments/"
        self.reports = self.root + "reports/"
        self.head = self.root + "head"
        """Written with each change of documents, versions and assignments, to detect conflicts."""
        self.manual = self.root + "manual"
        """Written with a change that needs confirmation, and deleted once that is assigned."""


class Keys:
    """Builds the etcd keys and key prefixes of one cluster."""

    def __init__(self, cluster: str) -> None:
        self.root = f"cilia/v1/{cluster}/"
        self.histories = self.root + "histories/"
        self.nodes = self.root + "nodes/"
        self.ipam = self.root + "ipam/"
        self.pools = self.ipam + "pools/"
        self.blocks = self.ipam + "blocks/"
        self.former_grants = self.ipam + "held/"
        self.stale = self.ipam + "stale/"
        self.encryption = self.ipam + "encryption"
        self.deleted_addresses = self.ipam + "deleted/"
        self.node_labels = self.ipam + "labels/"
        self.all_identities = self.root + "identities/"
        """Prefix of all keys about identities."""
        self.identities = self.all_identities + "id/"
        self.identity_values = self.all_identities + "value/"
        self.identity_refs = self.all_identities + "ref/"
        self.identities_unused = self.all_identities + "unused/"
        self.numbering = self.all_identities + "numbering"
        self.endpoints = self.root + "endpoints/"
        self.findings = self.root + "operator/findings/"
        self.policies = self.root + "policies/"
        self.policy_cause = self.root + "policy-cause"
        self.hosts = HostKeys(self.root)
        self.policy_revisions = f"cilia/history/v1/{cluster}/policies/"
        """Prefix of the policy history. It is outside the root, so that watches skip it."""
        self.policy_secrets = f"cilia/policy-secrets/v1/{cluster}/"
        """Prefix of secrets. It is outside the root, because every component may read the root."""
        self.secrets_version = self.root + "secrets-version"
        self.services = self.root + "services/"
        self.objects = self.root + "objects/"
        """Prefix of the kinds with an edition. A release enforces only the kinds that it knows."""
        self._first_stores = {"policy": self.policies, "loadbalancer": self.services}
        self.policy_prefixes = self.object_prefixes("policy")
        self.loadbalancer = self.root + "loadbalancer/"
        self.allocations = self.loadbalancer + "allocations/"
        """Prefix followed by ``<namespace>/<name>``. The value's ``service`` is a service row."""
        self.service_revisions = f"cilia/history/v1/{cluster}/services/"
        self.flows = f"cilia/flows/v1/{cluster}/"
        """Prefix of the recorded flows. It is outside the root, so that watches skip them."""
        self.flow_summary = self.flows + "summary"
        self.mesh = self.root + "mesh/"
        """Prefix of all keys about remote clusters. A cluster name follows each prefix below."""
        self.remotes = self.mesh + "remotes/"
        self.standings = self.mesh + "standings/"
        self.remote_nodes = self.mesh + "nodes/"
        self.remote_identities = self.mesh + "identities/"
        self.remote_endpoints = self.mesh + "endpoints/"
        self.remote_backends = self.mesh + "backends/"
        self.remote_encryption = self.mesh + "encryption/"
        self.remote_selectors, self.remote_gateways = self.mesh + "selectors/", self.mesh + "gateways/"
        self.mesh_replicas = self.mesh + "replicas/"
        """Prefix followed by the address of a local gateway."""
        self.mesh_generation = self.mesh + "generation"
        self.secrets = f"cilia/secrets/v1/{cluster}/"
        self.export = ExportKeys(cluster)
        self.leaders = self.root + "leaders/"
        self.fences = self.root + "fences/"
        self.all_progress = self.root + "progress/"
        self.broken_files = self.all_progress + "policy/broken/"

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
        """Key of the blocks last granted to a node."""
        return self.former_grants + node

    def stale_node(self, node: NodeName) -> str:
        """Key that marks a node as stale."""
        return self.stale + node

    def endpoints_of(self, node: NodeName) -> str:
        """Prefix of the endpoints of a node."""
        return f"{self.endpoints}{node}/"

    def identity(self, identity: Identity) -> str:
        """Key of an identity's labels."""
        return f"{self.identities}{identity}"

    def identity_value(self, canonical_labels: str) -> str:
        """Key that maps a label set to its identity."""
        return self.identity_values + canonical_labels

    def identity_ref(self, identity: Identity, holder: str) -> str:
        """Key of one holder's reference to an identity."""
        return f"{self.identity_refs}{identity}/{holder}"

    def identity_unused(self, identity: Identity) -> str:
        """Key that marks an unused identity for deletion. Using the identity removes the mark."""
        return f"{self.identities_unused}{identity}"

    def endpoint(self, node: NodeName, endpoint: EndpointId) -> str:
        """Key of an endpoint."""
        return f"{self.endpoints_of(node)}{endpoint}"

    def finding(self, name: str) -> str:
        """Key of a finding, which is a warning that the operator reports about the cluster."""
        return self.findings + name

    def policy(self, object_key: str) -> str:
        """Key of a policy object (:func:`~.tables.policy_object_key`)."""
        return self.stored_object("policy", object_key)

    def stored_object(self, owner: str, object_key: str) -> str:
        """Key under which a component stores ``<kind>/<namespace>/<name>``."""
        is_later = edition_of(object_key) and KINDS[kind_of(object_key)].owner == owner
        return (self.objects if is_later else self._first_stores[owner]) + object_key

    def object_prefixes(self, owner: str) -> tuple[str, ...]:
        """Prefixes of all objects that a component stores."""
        later = tuple(f"{self.objects}{name}/" for name, kind in kinds_of(owner).items() if kind.edition)
        return (self._first_stores[owner], *later) if owner in self._first_stores else later

    def object_key(self, etcd_key: str) -> str:
        """Return the ``<kind>/<namespace>/<name>`` in the key of a stored object."""
        return etcd_key.removeprefix(self.root).partition("/")[2]

    def policy_revision(self, name: str) -> str:
        """Key of one revision of the policies."""
        return self.policy_revisions + name

    def history(self, service: str) -> str:
        """Key of the latest etcd history for which a component has written all its rows."""
        return self.histories + service

    def progress(self, service: str) -> str:
        """Key that a component writes in order to create a newer revision under the root."""
        return self.all_progress + service

    def restore_lock(self, service: str) -> str:
        """Key that exists while a component writes its rows back to a restored etcd."""
        return f"{self.progress(service)}/restoring"

    def format_version(self, service: str) -> str:
        """Key of the format version of a component's keys (:mod:`cilia.runtime.files.formats`).

        It is below the progress key, because the etcd roles of format version 2 permit that prefix.
        """
        return f"{self.progress(service)}/format"

    def clear_secrets(self, service: str) -> str:
        """Key that exists while an admin wants a component's secrets stored unencrypted."""
        return f"{self.progress(service)}/clear-secrets"

    def fence(self, owner: str) -> str:
        """Key with which the Kubernetes watcher cancels its earlier requests to a component."""
        return self.fences + owner

    def leader(self, service: str) -> str:
        """Key of a component's leader, which is the replica that publishes its tables."""
        return self.leaders + service
