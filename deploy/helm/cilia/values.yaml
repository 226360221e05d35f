# Values of Cilia's chart; docs/kubernetes/chart.md tells how the parts fit together.

# Name of the cluster, in subjects and keys. It can't change after the installation.
cluster: local

# The stages of the Dockerfile. An image without a tag gets the chart's version.
images:
  cilia: cilia
  etcd: cilia-etcd
  nats: cilia-nats
  pullPolicy: IfNotPresent
  # Names of Secrets for the registry.
  pullSecrets: []

# Nodes that run the control plane and hold its keys: [{name: node1, address: 192.0.2.1}, ...], each with its
# InternalIP. `cilia install` finds them. NATS runs on each; etcd on the first three, or with fewer on the first.
# docs/kubernetes/maintenance.md explains how to change them.
controlPlane: []

# URLs of the API servers, tried in turn; not only the address of the Service `kubernetes`, which works once
# Cilia does. `cilia install` finds them. Where their addresses change, name their load balancer.
apiServers: []

# With [nodes], the CIDR rules of Cilium's policy kinds also match nodes. A NetworkPolicy's ipBlock always does.
policyCIDRMatchMode: []

# Networks of Services' cluster IPs, which Kubernetes hands out: nothing else gets an address there.
# `cilia install` finds them from 1.33 on.
serviceNetworks: []

ipam:
  # pools: Cilia gives nodes their blocks. kubernetes: blocks are the Nodes' podCIDRs.
  mode: pools
  # Network of the pods and the length of a node's block, for each family; empty: pods have no such address.
  # With mode kubernetes: the controller manager's --cluster-cidr and --node-cidr-mask-size.
  ipv4: 10.244.0.0/16/24
  ipv6: ""

# Ports on the nodes; all of Cilia is on their network.
ports:
  nats: 4222
  natsRoutes: 4223
  # On the loopback address only.
  natsMonitor: 4224
  issuer: 4225
  hubble: 4245
  mesh: 2378
  # Kubernetes' own etcd has 2379 to 2381 on the same nodes.
  etcd: 4379
  etcdPeers: 4380
  # On the loopback address only.
  etcdMetrics: 4381

# WireGuard between nodes (docs/encryption.md). Cilium's strictMode.* and wireguard.* are accepted if
# they describe what Cilia does, and refused otherwise (docs/kubernetes/chart.md).
encryption:
  # true or false. With null, the cluster keeps its state, and `cilia encrypt` changes it.
  enabled: null
  # Only wireguard is supported.
  type: wireguard
  # Also encrypt the traffic between the nodes' own addresses.
  nodeEncryption: false
  # Nodes use this UDP port and the next one.
  port: 51871
  # Further TCP ports that nodeEncryption leaves in clear text. Those of NATS, etcd, the issuer, the
  # mesh, BGP and the API servers are always exempt.
  exemptPorts: []

# Keep pods from the ports of NATS, etcd and the issuer, by a CiliumClusterwideNetworkPolicy. It is installed
# once its kind is known: by `cilia install`, or by the first `helm upgrade`.
networkPolicy: true

# Settings of the agents and all services, by the names that `cilia config` shows: {log.level: debug}.
# For --set, which takes a dot for a level, write an underscore: settings.log_level=debug.
settings: {}

agent:
  # Port of /healthz and /metrics.
  port: 9962
  # Settings of the agents alone: {routing: native}.
  # If nodes share no link, add native_fallback: routes or tunnel. If routers drop IP options, add
  # balancer.dispatch: tunnel.
  settings: {}
  resources: {requests: {cpu: 100m, memory: 128Mi}}
  # Nodes whose agents are replaced at a time.
  maxUnavailable: 1
  # Mount bpffs on nodes that have none, by a privileged init container. systemd mounts one itself.
  mountBpffs: true
  # Directories of the node.
  paths:
    bpffs: /sys/fs/bpf
    # cgroup2's root, at which the node's sockets are balanced; beside cgroup v1, /sys/fs/cgroup/unified.
    cgroup: /sys/fs/cgroup
    cniConfiguration: /etc/cni/net.d
    cniPrograms: /opt/cni/bin
    # Where the runtime keeps pods' network namespaces.
    namespaces: /var/run/netns

# Defaults for Services that are reachable from outside and have no annotation of their own (docs/services/external.md).
loadBalancer:
  # snat, dsr or hybrid.
  mode: snat
  # random, maglev or least-loaded.
  algorithm: random

# DNS rules and toFQDNs (docs/dns.md).
dns:
  # Response to a denied query: nxdomain or refused.
  denial: nxdomain
  # Time after its TTL during which an address still allows new connections.
  graceSeconds: 60
  # Names and addresses that are kept for one pod, and the pods of a node that can use this whole quota.
  podNames: 896
  podAddresses: 3072
  pods: 256
  # Report lookups and the names of destinations also without a DNS rule.
  visibility: true
  proxy:
    # Run the proxy for DNS over TCP in its own DaemonSet. With false, it runs in the agent's pod and stops with it.
    enabled: true
    resources: {requests: {cpu: 1m, memory: 8Mi}}

# The DaemonSet that runs Envoy on nodes with HTTP or TLS rules (docs/kubernetes/chart.md).
envoy:
  # With false, policies with such rules are refused.
  enabled: true
  # Time that the connections of a replaced pod have to end.
  drainSeconds: 120
  resources: {requests: {cpu: 10m, memory: 8Mi}}

# Flows as JSON lines in a file on each node (docs/export.md). The keys are those of Cilium's hubble.export.static.
hubbleExport:
  enabled: false
  # A file of the node in a directory of its own, which the agent mounts; or stdout.
  filePath: /var/log/cilia/events.log
  fileMaxSizeMb: 10
  fileMaxBackups: 5
  fileCompress: false
  # Hubble's filters, as JSON strings or as mappings: [{verdict: [DROPPED]}].
  allowList: []
  denyList: []
  # Fields to write, such as [time, verdict, source.pod_name]; empty writes all.
  fieldMask: []

# Secrets that HTTP and TLS rules may name, each `namespace/name` or `namespace/*`.
# The authors of policies in those namespaces can then read them (docs/secrets.md).
policySecrets: []

bgp:
  # Run the BGP speaker on every node (docs/services/bgp.md).
  enabled: false
  # Namespace of the Secrets that `authSecretRef` names, and those that Cilia may read there; empty allows all.
  secretsNamespace: kube-system
  secretNames: []
  # OnDelete: an upgrade ends no session, and you replace the speakers when you choose. Or RollingUpdate.
  updateStrategy: OnDelete
  resources: {requests: {cpu: 10m, memory: 16Mi}}

# Replicas of each service, on different nodes of controlPlane; no more than it has.
replicas: 2

# Run all enabled services in one Deployment, which saves memory in small clusters (docs/sizing.md).
singleProcess:
  enabled: false
  # Port of the combined /healthz and /metrics. Each service also keeps its own port.
  port: 9970
  # Replaces services.*.resources.
  resources: {requests: {cpu: 100m, memory: 160Mi}}

# Taints that the services tolerate: they run before the network does, and leave a node that is drained or dead.
tolerations:
  - {key: node-role.kubernetes.io/control-plane, operator: Exists}
  - {key: CriticalAddonsOnly, operator: Exists}
  - {key: node.cilium.io/agent-not-ready, operator: Exists}
  - {key: node.kubernetes.io/not-ready, operator: Exists}
  - {key: node.kubernetes.io/network-unavailable, operator: Exists}
  - {key: node.cloudprovider.kubernetes.io/uninitialized, operator: Exists}

# Each service has the port of its /healthz and /metrics, settings of its own, and resources.
services:
  identity: {port: 9971, settings: {}, resources: &small {requests: {cpu: 25m, memory: 96Mi}}}
  ipam: {port: 9972, settings: {}, resources: *small}
  # {exports: true} writes CiliumEndpoints, CiliumIdentities and CiliumNodes;
  # {flow_events: true} gives pods Events about denied flows;
  # {retaint: true} taints a node again whose agent has stopped.
  kubernetes: {port: 9973, settings: {}, resources: *small}
  loadbalancer: {port: 9974, settings: {}, resources: *small}
  operator: {port: 9975, settings: {}, resources: *small}
  # {probes_pass: false} lets an ingressDeny keep a node from its own pods, and so fail their probes.
  policy: {port: 9976, settings: {probes_pass: true}, resources: *small}
  recorder: {port: 9977, settings: {}, resources: *small}
  # Hubble's API at ports.hubble and as the Service hubble-relay, for clients with a certificate (docs/kubernetes/hubble.md).
  hubble: {enabled: false, port: 9978, settings: {}, resources: *small}
  # The export to other clusters at ports.mesh; identity needs {cluster_id: N} (docs/mesh/operation.md).
  mesh: {enabled: false, port: 9980, settings: {}, resources: *small}

etcd:
  # Directory of its data, on its nodes.
  path: /var/lib/cilia-etcd
  # Maximum size of the database. 0 keeps etcd's default of 2 GiB; a large mesh needs more (docs/etcd.md).
  quotaBytes: 0
  resources: {requests: {cpu: 100m, memory: 64Mi}}

nats:
  resources: {requests: {cpu: 100m, memory: 64Mi}}

issuer:
  # Port of /healthz.
  port: 9979
  resources: *small

# Run nothing but what removes Cilia from each node: pods lose their network, and etcd its data.
# `cilia uninstall` sets it before it uninstalls the release.
cleanup: false
