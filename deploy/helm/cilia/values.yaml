# Values of Cilia's Helm chart. docs/reference/chart.md explains what the chart installs.
# `make reference` generates docs/reference/helm-values.md from the comment above each value.

# Name of the cluster, as used in NATS subjects and etcd keys. It cannot change after the
# installation.
cluster: local

# Container images, built from the stages of the Dockerfile. An image without a tag gets the chart's
# `appVersion`.
images:
  # Image of the agent, the proxies and all control-plane components.
  cilia: cilia
  # Image of etcd.
  etcd: cilia-etcd
  # Image of NATS.
  nats: cilia-nats
  # Digests that pin these images, such as `{cilia: "sha256:..."}`.
  digests: {}
  # Image pull policy of all containers.
  pullPolicy: IfNotPresent
  # Names of the Secrets with credentials for the image registry.
  pullSecrets: []

# Must be empty. If an installation has nodes here, move it with `cilia upgrade --control-plane auto`
# of release 0.4 before you upgrade it.
controlPlane: []

# Labels that a node must have to run the control plane and to hold its private keys.
nodeSelector: {}

# Affinity of the control plane's pods. They prefer Kubernetes' control-plane nodes, unless you give
# other preferred nodes here.
affinity: {}

# Additional labels of all of Cilia's pods.
podLabels: {}

# Additional annotations of all of Cilia's pods.
podAnnotations: {}

# Additional volumes of the control-plane components. The agent has `agent.extraVolumes`.
extraVolumes: []

# Additional volume mounts of the control-plane components.
extraVolumeMounts: []

# URLs of the Kubernetes API servers, tried in order. If empty, each pod uses the same URL as its
# node's kubelet, or else the ClusterIP of the Service `kubernetes`.
apiServers: []

# With `[nodes]`, the CIDR rules of Cilium's policy kinds also match nodes. A NetworkPolicy's
# `ipBlock` always matches them.
policyCIDRMatchMode: []

# Run beside Cilium while the nodes move one by one (docs/guides/migration.md). The agent then runs only on the
# nodes that `cilia migrate node` has moved.
besideCilium: false

# Fixed source addresses for pods that leave the cluster (docs/guides/egress-gateway.md).
egressGateway:
  # Enforce CiliumEgressGatewayPolicies.
  enabled: false

# Policies for the nodes themselves (docs/guides/host-firewall.md).
hostFirewall:
  # Enforce the CiliumClusterwideNetworkPolicies that have a `nodeSelector`.
  enabled: false
  # Time after which a node rolls back a host policy that is not confirmed.
  probationSeconds: 180
  # With `manual`, each change of host policies needs `cilia policy confirm`.
  confirmation: auto
  # Apply host policies to NodePorts, host ports and LoadBalancer addresses too.
  frontends: false
  # Networks from which no host policy can deny SSH, NATS and the API server.
  adminNetworks: []
  # TCP ports of SSH. A new host policy that cuts an open session on one is rolled back.
  sshPorts: [22]
  # Networks from which new nodes can always join. If empty, each node uses its own subnet if that
  # is private.
  joinNetworks: []
  # Further servers that no host policy can cut a node off from, each as a URL or `host:port`.
  servers: []

# With `icmp`, a connection that egress policy denies fails at once. With `none`, it times out.
policyDenyResponse: none

# Drop all traffic of the pods whose policy does not fit into a node's BPF maps, until it fits. If
# false, they lose withdrawn permissions and get no new ones.
endpointLockdownOnMapOverflow: false

# Networks from which Kubernetes allocates ClusterIPs. Cilia allocates no addresses in them. On
# Kubernetes 1.33 and later, `cilia install` fills this in.
serviceNetworks: []

# Allocation of pod addresses.
ipam:
  # With `pools`, Cilia grants address blocks to the nodes. With `kubernetes`, each node uses the
  # `podCIDRs` of its Node.
  mode: pools
  # IPv4 pod network, followed by the prefix length of a node's block. If empty, pods get no IPv4
  # address. In the mode `kubernetes`, use the controller manager's `--cluster-cidr` and
  # `--node-cidr-mask-size`.
  ipv4: 10.244.0.0/16/24
  # IPv6 pod network in the same form as `ipam.ipv4`, such as `fd00:244::/48/64`. If empty, pods get
  # no IPv6 address.
  ipv6: ""

# TCP ports on the nodes that run the control plane. All of Cilia's pods use the host network.
ports:
  # Port for NATS clients.
  nats: 4222
  # Port for connections between the NATS servers.
  natsRoutes: 4223
  # Port of the NATS monitoring endpoint, which listens only on the loopback address.
  natsMonitor: 4224
  # Port at which nodes request their certificates.
  issuer: 4225
  # Port of Hubble's gRPC API.
  hubble: 4245
  # Port from which remote clusters read this cluster's state.
  mesh: 2378
  # Port for etcd clients. The default avoids 2379 to 2381, which Kubernetes' own etcd uses on the
  # same nodes.
  etcd: 4379
  # Port for connections between the etcd members.
  etcdPeers: 4380
  # Port of etcd's metrics and health check, which listens only on the loopback address.
  etcdMetrics: 4381

# WireGuard encryption between nodes (docs/guides/encryption.md). Cilium's `strictMode.*` and `wireguard.*`
# are accepted if they match Cilia's behaviour, and refused otherwise.
encryption:
  # Turn encryption on or off. With `null`, the cluster keeps its current state, and `cilia encrypt`
  # changes it.
  enabled: null
  # Encryption protocol. Only `wireguard` is supported.
  type: wireguard
  # Also encrypt the traffic between the nodes' own addresses. This needs `encryption.enabled`.
  nodeEncryption: false
  # First of the two consecutive UDP ports that WireGuard uses.
  port: 51871
  # Additional TCP ports that `nodeEncryption` leaves in clear text. The ports of NATS, etcd, the
  # issuer, the mesh, BGP and the API servers are always exempt. At most 16 ports can be exempt in
  # total.
  exemptPorts: []

# Install a CiliumClusterwideNetworkPolicy that denies pods access to the ports of NATS, etcd and
# the issuer. With `false`, Cilia deletes this policy.
networkPolicy: true

# Settings for the agents and all control-plane components, such as `{log.level: debug}`
# (docs/reference/settings.md). Helm's `--set` treats a dot as nesting, so write an underscore
# there: `settings.log_level=debug`.
settings: {}

# The agent, which runs on every node.
agent:
  # Port of the agent's `/healthz` and `/metrics`.
  port: 9962
  # Settings for the agents only, such as `{routing: native}`. For native routing between subnets,
  # also set `native_fallback` to `routes` or `tunnel`. If routers drop packets with IP options, add
  # `balancer.dispatch: tunnel`.
  settings: {}
  # Resource requests and limits of the agent.
  resources: {requests: {cpu: 100m, memory: 128Mi}}
  # Number or percentage of nodes on which a rolling update replaces the agent at the same time. It
  # also applies to the DNS proxy and Envoy.
  maxUnavailable: 1
  # Update strategy of the agent's DaemonSet, such as `{type: OnDelete}`. A `rollingUpdate` in it
  # overrides `agent.maxUnavailable`.
  updateStrategy: {}
  # Labels that a node must have to run the agent, the proxies and the BGP speaker.
  nodeSelector: {}
  # Affinity of the agent, the proxies and the BGP speaker.
  affinity: {}
  # Tolerations of the agent, the proxies and the BGP speaker. They must cover the taints of a node
  # that has no pod network yet.
  tolerations: [{operator: Exists}]
  # Additional labels of the agent's pods.
  podLabels: {}
  # Additional annotations of the agent's pods.
  podAnnotations: {}
  # Additional volumes of the agent's pods.
  extraVolumes: []
  # Additional volume mounts of the agent's container.
  extraVolumeMounts: []
  # Run a privileged init container that mounts the BPF file system if the node has not mounted it.
  # Nodes with systemd do not need this.
  mountBpffs: true
  # Directories on the node.
  paths:
    # Mount point of the node's BPF file system.
    bpffs: /sys/fs/bpf
    # Root of the node's cgroup v2 hierarchy, where the agent attaches the socket load balancer. On
    # nodes that also use cgroup v1, set it to `/sys/fs/cgroup/unified`.
    cgroup: /sys/fs/cgroup
    # Directory in which the container runtime looks for CNI configurations.
    cniConfiguration: /etc/cni/net.d
    # Directory in which the container runtime looks for CNI plugins.
    cniPrograms: /opt/cni/bin
    # Directory in which the container runtime keeps the pods' network namespaces.
    namespaces: /var/run/netns

# Defaults for Services that are reachable from outside the cluster. A Service's annotations
# override them (docs/guides/external.md).
loadBalancer:
  # Forwarding mode: `snat`, `dsr`, or `hybrid`, which uses DSR for TCP and SNAT for UDP.
  mode: snat
  # Algorithm that selects a backend: `random`, `maglev` or `least-loaded`.
  algorithm: random

# LoadBalancers on the nodes' own addresses (docs/reference/node-ipam.md).
nodeIPAM:
  # Give the nodes' addresses to Services of the class `io.cilium/node`.
  enabled: false

# Source of addresses for LoadBalancers without a class: `lbipam` for the pools, or `nodeipam` for
# the nodes. `nodeipam` needs `nodeIPAM.enabled`.
defaultLBServiceIPAM: lbipam

# DNS rules and `toFQDNs` (docs/guides/dns.md).
dns:
  # Response to a query that policy denies: `nxdomain` or `refused`.
  denial: nxdomain
  # How long a pod may still open connections to a resolved address after its TTL has expired and
  # the last connection to its name has ended.
  graceSeconds: 60
  # Maximum number of DNS names that are cached for one pod.
  podNames: 896
  # Maximum number of resolved addresses that are cached for one pod.
  podAddresses: 3072
  # Number of pods per node that can reach `podNames` and `podAddresses` at the same time. It sizes
  # the BPF maps.
  pods: 256
  # Show DNS lookups and the names of destinations in flows, even for pods without a DNS rule.
  visibility: true
  proxy:
    # Run the proxy for DNS over TCP outside the agent's pod. With `false`, it runs in the agent's
    # pod and stops with that pod.
    enabled: true
    # Resource requests and limits of the DNS proxy.
    resources: {requests: {cpu: 1m, memory: 8Mi}}

# Envoy, which runs on the nodes that have HTTP or TLS rules (docs/reference/chart.md).
envoy:
  # Install Envoy's DaemonSet. With `false`, new policies with HTTP or TLS rules are refused, and
  # existing rules of these kinds allow nothing.
  enabled: true
  # How long an old Envoy pod keeps serving its open connections during a rolling update.
  drainSeconds: 120
  # Update strategy of Envoy's DaemonSet. By default the new pod starts before the old one stops.
  # Without `maxSurge`, an update closes the proxied connections.
  updateStrategy: {}
  # Additional labels of Envoy's pods.
  podLabels: {}
  # Additional annotations of Envoy's pods.
  podAnnotations: {}
  # Additional volumes of Envoy's pods.
  extraVolumes: []
  # Additional volume mounts of Envoy's container.
  extraVolumeMounts: []
  # Normalise the paths of requests where HTTP rules match on paths, like Cilium's
  # `http-normalize-path`. With `false`, a rule for `/public/.*` also allows `/public/../admin`.
  httpNormalizePath: true
  # Resource requests and limits of the Envoy pod. Raise them if you use HTTP or TLS rules.
  resources: {requests: {cpu: 10m, memory: 8Mi}}

# Gateway API (docs/guides/gateway.md).
gatewayAPI:
  # Serve Gateways and their routes. This permits Cilia to read all Secrets and ConfigMaps, and to
  # write Services. Install Gateway API's CRDs before or afterwards.
  enabled: false
  gatewayClass:
    # With `auto` or `true`, Cilia creates the GatewayClass `cilium` whenever it is missing.
    create: auto
  # `externalTrafficPolicy` of the Services of Gateways and Ingresses. `Local` keeps the client's
  # address.
  externalTrafficPolicy: Local
  # Number of proxies in front of a Gateway whose `X-Forwarded-For` entries are trusted.
  xffNumTrustedHops: 0
  # Require the PROXY protocol on all connections to Gateways.
  enableProxyProtocol: false

# Ingress (docs/guides/gateway.md).
ingressController:
  # Serve the Ingresses of the class `cilium`. This permits Cilia to read all Secrets, and to write
  # Services.
  enabled: false
  # Make `cilium` the default IngressClass.
  default: false
  # With `dedicated`, each Ingress has its own pods and Service. With `shared`, they share them.
  loadbalancerMode: dedicated
  # Redirect HTTP to HTTPS for hosts that have a certificate.
  enforceHttps: true
  # Number of proxies in front of an Ingress whose `X-Forwarded-For` entries are trusted.
  xffNumTrustedHops: 0
  # Require the PROXY protocol on all connections to Ingresses.
  enableProxyProtocol: false
  # Secret with the certificate for `tls` entries that name none.
  defaultSecretName: ""
  # Namespace of `defaultSecretName`. If empty, it is Cilia's namespace.
  defaultSecretNamespace: ""
  # The Service of the shared Ingresses.
  service:
    # Name of the shared Service.
    name: cilium-ingress
    # Namespace of the shared Service. If empty, it is Cilia's namespace.
    namespace: ""
    # Type of the shared Service: `LoadBalancer`, `NodePort` or `ClusterIP`.
    type: LoadBalancer
    # `loadBalancerClass` of the shared Service, such as `io.cilium/node`.
    loadBalancerClass: ""
    # Labels of the shared Service.
    labels: {}
    # Annotations of the shared Service, such as `lbipam.cilium.io/ips`.
    annotations: {}

# The pods that serve Gateways and Ingresses.
gateways:
  # Namespace of these pods. The chart creates and deletes it. Anyone who can create pods in it can
  # get the keys of all gateways.
  namespace: cilia-gateways
  # Number of pods with which a gateway starts. You can scale its Deployment afterwards.
  replicas: 2
  # Resource requests and limits of a gateway's pod. Envoy sheds load before it reaches the memory limit.
  resources: {requests: {cpu: 50m, memory: 128Mi}, limits: {memory: 1Gi}}
  # Labels that a node must have to run gateways, in addition to `agent.nodeSelector`.
  nodeSelector: {}
  # Tolerations of the gateways' pods.
  tolerations: []
  # Names of the Secrets in `gateways.namespace` with credentials for the image registry. If empty,
  # the names in `images.pullSecrets` apply.
  imagePullSecrets: []

# Export of flows as JSON lines to a file on each node (docs/guides/export.md). The keys match Cilium's
# `hubble.export.static`.
hubbleExport:
  # Turn on the export.
  enabled: false
  # Path of the file on the node, or `stdout`. Use a dedicated directory, because the agent's pod
  # mounts it.
  filePath: /var/log/cilia/events.log
  # Size in MiB at which the file is rotated.
  fileMaxSizeMb: 10
  # Number of rotated files to keep. 0 keeps all of them.
  fileMaxBackups: 5
  # Compress rotated files with gzip.
  fileCompress: false
  # Export only the flows that match one of these Hubble filters. Each is a JSON string or a
  # mapping, as in `[{verdict: [DROPPED]}]`. If empty, all flows match.
  allowList: []
  # Filters for flows that are not exported, in the same form as `allowList`.
  denyList: []
  # Flow fields to write, such as `[time, verdict, source.pod_name]`. If empty, all fields are
  # written.
  fieldMask: []
  # Further exports, which change without a restart (docs/reference/flows.md). They do not
  # depend on `hubbleExport.enabled`.
  dynamic:
    # Turn on the exports in the ConfigMap.
    enabled: false
    # ConfigMap in Cilia's namespace, with the key `flowlogs.yaml`.
    configMapName: cilia-flowlog-config
    # Create that ConfigMap from `content`. Turn this off to maintain it yourself.
    createConfigMap: true
    # The exports, as in Cilium's `hubble.export.dynamic.config.content`.
    content: []
    # Directories of the node that the agent mounts. Each `filePath` must be below one of them, and
    # changing them restarts the agents.
    directories: [/var/log/cilia]

# Limits for CiliumNodeConfigs in Cilia's namespace (docs/reference/kubernetes.md).
nodeConfigs:
  # The only keys that they may set, such as `[devices]`. `[none]` permits no key.
  allowedKeys: []
  # Keys that they may not set. It applies only if `allowedKeys` is empty.
  blockedKeys: []

# Secrets that HTTP and TLS rules may refer to, each as `namespace/name` or `namespace/*`. The
# authors of policies in those namespaces can then read these Secrets (docs/guides/secrets.md).
policySecrets: []

# Pods that started before Cilia was installed on their node (docs/guides/kubernetes.md).
unmanagedPods:
  # Evict such pods, so that they restart on Cilia's network. This permits Cilia to evict any pod.
  restart: false
  # Restart only the pods with these labels, as in `k8s-app=kube-dns`. Empty selects all pods.
  selector: ""
  # Time between two evictions.
  intervalSeconds: 15

# Advertisement of routes through BGP (docs/guides/bgp.md).
bgp:
  # Run the BGP speaker on every node.
  enabled: false
  # Namespace of the Secrets that a CiliumBGPPeerConfig's `authSecretRef` refers to.
  secretsNamespace: kube-system
  # Names of the Secrets that Cilia may read in `secretsNamespace`. If empty, it may read all of
  # them.
  secretNames: []
  # Update strategy of the speakers. With `OnDelete`, an upgrade interrupts no BGP session, and you
  # delete each pod to update it. `RollingUpdate` replaces the pods automatically.
  updateStrategy: OnDelete
  # Resource requests and limits of the BGP speaker.
  resources: {requests: {cpu: 10m, memory: 16Mi}}

# Number of replicas of each control-plane component. A node runs at most one, so a larger number is
# reduced to the number of nodes that may run the control plane.
replicas: 2

# A volume on which the history and the recorded flows survive a loss of etcd
# (docs/operations/kubernetes.md).
history:
  # Name of a PersistentVolumeClaim in Cilia's namespace. If empty, no volume is used.
  claim: ""
  # Resource requests and limits of the process that copies them.
  resources: {requests: {cpu: 10m, memory: 80Mi}}

# A combined control plane, which saves memory in small clusters (docs/operations/sizing.md).
singleProcess:
  # Run all enabled control-plane components in one process and one Deployment.
  enabled: true
  # Port of the combined `/healthz` and `/metrics`. Each component also keeps its own port.
  port: 9970
  # Resource requests and limits of the combined process. They replace `services.*.resources`.
  resources: {requests: {cpu: 100m, memory: 160Mi}}

# Tolerations of the control plane. With the defaults, its pods start before the pod network works,
# and leave a node that is drained or unreachable.
tolerations:
  - {key: node-role.kubernetes.io/control-plane, operator: Exists}
  - {key: CriticalAddonsOnly, operator: Exists}
  - {key: node.cilium.io/agent-not-ready, operator: Exists}
  - {key: node.kubernetes.io/not-ready, operator: Exists}
  - {key: node.kubernetes.io/network-unavailable, operator: Exists}
  - {key: node.cloudprovider.kubernetes.io/uninitialized, operator: Exists}

# Cilia's control-plane components (docs/concepts/overview.md). These are not Kubernetes Services.
services:
  identity:
    # Port of the identity component's `/healthz` and `/metrics`.
    port: 9971
    # Settings for the identity component only.
    settings: {}
    # Resource requests and limits of the identity component.
    resources: &small {requests: {cpu: 25m, memory: 96Mi}}
  ipam:
    # Port of the ipam component's `/healthz` and `/metrics`.
    port: 9972
    # Settings for the ipam component only.
    settings: {}
    # Resource requests and limits of the ipam component.
    resources: *small
  kubernetes:
    # Port of the kubernetes component's `/healthz` and `/metrics`.
    port: 9973
    # Settings for the kubernetes component only. `exports: true` writes CiliumEndpoints,
    # CiliumIdentities and CiliumNodes. `flow_events: true` creates Events on pods for denied flows.
    # `retaint: true` taints a node again when its agent stops.
    settings: {}
    # Resource requests and limits of the kubernetes component.
    resources: *small
  loadbalancer:
    # Port of the loadbalancer component's `/healthz` and `/metrics`.
    port: 9974
    # Settings for the loadbalancer component only.
    settings: {}
    # Resource requests and limits of the loadbalancer component.
    resources: *small
  operator:
    # Port of the operator component's `/healthz` and `/metrics`.
    port: 9975
    # Settings for the operator component only.
    settings: {}
    # Resource requests and limits of the operator component.
    resources: *small
  policy:
    # Port of the policy component's `/healthz` and `/metrics`.
    port: 9976
    # Settings for the policy component only. With `probes_pass: false`, an `ingressDeny` rule can
    # block even the kubelet's probes.
    settings: {probes_pass: true}
    # Resource requests and limits of the policy component.
    resources: *small
  recorder:
    # Port of the recorder component's `/healthz` and `/metrics`.
    port: 9977
    # Settings for the recorder component only.
    settings: {}
    # Resource requests and limits of the recorder component.
    resources: *small
  hubble:
    # Serve Hubble's API at `ports.hubble` and through the Service `hubble-relay`. Clients need a
    # certificate (docs/guides/hubble.md).
    enabled: false
    # Port of the hubble component's `/healthz` and `/metrics`.
    port: 9978
    # Settings for the hubble component only.
    settings: {}
    # Resource requests and limits of the hubble component.
    resources: *small
  mesh:
    # Exchange state with other clusters through `ports.mesh`. Also set `cluster_id` in
    # `services.identity.settings` (docs/guides/mesh.md).
    enabled: false
    # Port of the mesh component's `/healthz` and `/metrics`.
    port: 9980
    # Settings for the mesh component only.
    settings: {}
    # Resource requests and limits of the mesh component.
    resources: *small

# Cilia's own etcd, which stores the cluster's state.
etcd:
  # Directory on the node in which etcd stores its data.
  path: /var/lib/cilia-etcd
  # Maximum size of the database. 0 keeps etcd's default of 2 GiB. A large mesh needs more
  # (docs/operations/etcd.md).
  quotaBytes: 0
  # How long Kubernetes must report the nodes of etcd's majority as unreachable or deleted, or
  # those nodes must lack their data, before Cilia rebuilds etcd. A longer time keeps the policy history through slow reboots,
  # but delays new pods after a real loss.
  rebuildSeconds: 15
  # Resource requests and limits of etcd.
  resources: {requests: {cpu: 100m, memory: 80Mi}}

# NATS, the message bus between the control plane and the agents.
nats:
  # Resource requests and limits of NATS.
  resources: {requests: {cpu: 100m, memory: 64Mi}}

# The issuer, which creates and renews Cilia's certificates. It runs in each pod of `cilia-server`.
issuer:
  # Port of the issuer's `/healthz`.
  port: 9979
  # Resource requests and limits of the issuer.
  resources: *small

# Scraping of Cilia's metrics by Prometheus.
prometheus:
  # TLS for the metrics of the agents and the control plane (docs/reference/monitoring.md).
  tls:
    # Serve `/metrics` only over TLS.
    enabled: false
    # Secret in Cilia's namespace with `tls.crt` and `tls.key`. If empty, Helm generates the Secret
    # `cilia-metrics-tls`, with a certificate for the name `metrics.cilia.io`.
    existingSecret: ""
    mtls:
      # Require a client certificate.
      enabled: false
      # ConfigMap in Cilia's namespace with the authorities of client certificates. If empty, they
      # are `ca.crt` in `existingSecret`.
      name: ""
      # Key of the authorities in that ConfigMap.
      key: ca.crt
      # `name` refers to a Secret instead of a ConfigMap.
      useSecret: false
  serviceMonitor:
    # Create a ServiceMonitor, and a headless Service for each component. The ServiceMonitor CRD must
    # exist.
    enabled: false
    # Namespace of the ServiceMonitor. If empty, it is Cilia's namespace.
    namespace: ""
    # Labels by which your Prometheus selects the ServiceMonitor.
    labels: {}
    # Annotations of the ServiceMonitor.
    annotations: {}
    # Time between scrapes. If empty, Prometheus' default applies.
    interval: 10s
    # Rules that relabel the targets.
    relabelings: []
    # Rules that relabel or drop samples.
    metricRelabelings: []
    # The endpoint's `tlsConfig`, which also selects HTTPS. With a generated certificate, `ca` and
    # `serverName` have defaults.
    tlsConfig: {}

# Replace all components with a DaemonSet that removes Cilia from each node. Pods lose their
# network, and etcd's data is deleted. `cilia uninstall` sets this before it uninstalls the release.
cleanup: false
