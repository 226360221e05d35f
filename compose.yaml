# A cluster of three nodes on one machine; docs/getting-started/docker.md shows how to run containers on it.
name: cilia

x-container: &container
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: [no-new-privileges]

# Each container mounts only its own credentials, a subdirectory of the volume `pki`.
x-tls: &tls {type: volume, source: pki, target: /tls, read_only: true}
x-west-tls: &west-tls {<<: *tls, source: west-pki}

x-service: &service
  <<: *container
  image: cilia
  pull_policy: never  # the service `cilia` builds it
  depends_on: {authorize: &done {condition: service_completed_successfully}, nats: &ready {condition: service_healthy}}
  environment: &environment
    CILIA_NATS_URLS: nats://nats:4222
    CILIA_NATS_TLS: /tls
    CILIA_ETCD_TLS: /tls
    CILIA_TELEMETRY_LISTEN: 0.0.0.0:9090
    CILIA_EXPECTED_REPLICAS: 2
    CILIA_ETCD_ENDPOINTS: etcd:2379
    CILIA_ETCD_MAX_TXN_OPS: 10000
    CILIA_ETCD_MAX_REQUEST_BYTES: 10485760
    CILIA_DOCKER_SUBNETS: 10.0.0.0/10,10.128.0.0/9,172.16.0.0/12,192.168.0.0/16  # private, without the ClusterIPs
    CILIA_POOLS: default=10.244.0.0/16/26,default6=fd00:244::/48/64
    CILIA_NATS_CONNECT_SECONDS: 600  # `up --wait` fails if a container gives up on a slow machine
    CILIA_ETCD_TIMEOUT_SECONDS: 15  # there is no other member to fail over to
    CILIA_ELECTION_SECONDS: 5  # on one machine, a leader is more often slow than dead
    CILIA_HOST_FIREWALL: ${CILIA_HOST_FIREWALL:-false}  # docs/guides/host-firewall.md
    CILIA_EGRESS_GATEWAY: ${CILIA_EGRESS_GATEWAY:-false}  # docs/guides/egress-gateway.md
    CILIA_NAMES_ENABLED: "true"
    CILIA_DNS_START_PROCESS: "false"
    CILIA_PROXY_START_PROCESS: "false"
    CILIA_POOL6: default6  # remove this on a kernel without IPv6
  healthcheck: &healthcheck
    test: [CMD, bash, -c, "exec 3<>/dev/tcp/localhost/9090; printf 'GET /healthz HTTP/1.0\\r\\n\\r\\n' >&3; grep -q '200 OK' <&3"]
    interval: 30s
    start_period: 10m  # it ends with the first success
    start_interval: 5s  # each check takes CPU time from the containers that are starting

x-replicas: &replicas {<<: *service, deploy: {replicas: 2}}

# This container keeps a node's network namespace and pinned maps alive while the agent restarts.
x-node: &node
  <<: *container
  image: debian:bookworm-slim
  user: nobody
  command: sleep infinity
  init: true

x-agent: &agent
  <<: *service
  # These come from your environment. The node remembers each until you export another value, or an
  # empty one, so that `up` from a new shell changes nothing.
  environment: &remembered
    CILIA_NAMES_UPSTREAMS:  # by default, the machine's DNS servers
    CILIA_HUBBLE_EXPORT_FILE_PATH:  # docs/guides/export.md
    CILIA_HUBBLE_EXPORT_ALLOWLIST:
    CILIA_HUBBLE_EXPORT_DENYLIST:
    CILIA_HUBBLE_EXPORT_FIELDMASK:
  command:
    - bash
    - -c
    - |
      for name in CILIA_{NAMES_UPSTREAMS,HUBBLE_EXPORT_{FILE_PATH,ALLOWLIST,DENYLIST,FIELDMASK}}; do
        file=/var/lib/cilia/$$name
        if [[ -v $$name ]]; then printf %s "$${!name}" >$$file
        elif [[ -s $$file ]]; then export "$$name=$$(<$$file)"; echo "keeping $$name=$${!name}"
        fi
        [[ $${!name} ]] || unset $$name
      done
      exec cilia-agent --ipv4 "$$(hostname -i)"
  user: root
  cap_add: [BPF, DAC_OVERRIDE, NET_ADMIN, NET_BIND_SERVICE, NET_RAW, PERFMON, SYS_ADMIN]  # see docs/operations/security.md
  security_opt: [no-new-privileges, apparmor=unconfined, systempaths=unconfined]
  tmpfs: /run
  # After a restart, Docker may fail to start this container because the node's container is not
  # running yet. The network driver then starts the containers that have this label.
  labels: &on-node [io.cilia.shares-node-network]

# A node's resolver and its proxy for DNS over TCP, which keep running without the agent (docs/guides/names.md).
x-dns: &dns
  <<: *container
  image: cilia
  pull_policy: never
  labels: *on-node
  command: cilia-dns-on-demand
  user: root
  cap_add: [BPF, NET_ADMIN, NET_BIND_SERVICE, NET_RAW, SYS_ADMIN]
  security_opt: [no-new-privileges, apparmor=unconfined, systempaths=unconfined]

# A node's Envoy, which runs while the node has HTTP or TLS rules (docs/internals/proxy.md), and its
# replicas of gateways (docs/guides/gateway.md).
x-proxy: &proxy
  <<: *dns
  command: cilia-proxy-on-demand
  cap_add: [BPF, KILL, NET_ADMIN, NET_RAW, SETGID, SETUID, SYS_ADMIN, SYS_PTRACE]

x-pods: &pods /run/docker/netns:/run/docker/netns:ro,rslave
# The socket load balancer attaches to the machine's root cgroup, because the container's own cgroup
# contains only the agent.
x-cgroups: &cgroups /sys/fs/cgroup:/run/cgroup:ro

services:
  # Each `up` creates missing certificates, and updates the permissions in NATS and etcd.
  pki: &pki
    <<: *container
    image: cilia
    pull_policy: never
    restart: on-failure
    environment: {CILIA_PKI: /pki, CILIA_NATS_URLS: nats://nats:4222}
    command: cilia pki init --hosts nats,etcd agent.node1 agent.node2 agent.node3 admin.compose docker
    volumes: ["pki:/pki"]
  authorize: &authorize
    <<: *pki
    command: cilia pki authorize etcd:2379 --timeout 10m
    depends_on: {etcd: *ready}
    volumes: [{<<: *tls, target: /pki/keeper, volume: {subpath: keeper}}]
  # Renews the certificates in the volume, where all containers read them.
  issuer: &issuer
    <<: *pki
    restart: unless-stopped
    command: cilia pki serve
    depends_on: {pki: *done}
  # For a client on the host: eval "$(docker compose run --rm -T credentials)" (docs/reference/integration.md).
  credentials:
    <<: *pki
    profiles: [credentials]
    restart: "no"
    logging: {driver: none}  # it prints a private key
    entrypoint: cilia credentials --name host --url nats://127.0.0.1:14222 --embed
    command: --output shell

  etcd:
    build: {context: ., target: etcd}
    <<: &etcd
      <<: *container
      image: cilia-etcd
      cpu_shares: &server-shares 8192  # on a busy machine, all leases and pings depend on the servers
      pull_policy: never
      # When the CA or the revocation list changes, on-change stops etcd. Docker then restarts etcd,
      # which loads the new files.
      command: >-
        sh -c "on-change /tls kill 1 & exec etcd --data-dir /var/lib/etcd --log-level error --listen-client-urls https://0.0.0.0:2379
        --advertise-client-urls https://etcd:2379 --listen-metrics-urls http://127.0.0.1:2381
        --client-cert-auth --client-cert-allowed-hostname etcd-client.cilia --enable-grpc-gateway=false
        --trusted-ca-file /tls/ca.crt --cert-file /tls/tls.crt --key-file /tls/tls.key --client-crl-file /tls/revoked.crl
        --max-txn-ops 10000 --max-request-bytes 10485760 --snapshot-count 10000
        --auto-compaction-mode periodic --auto-compaction-retention 10m"
      depends_on: {pki: *done}
      volumes: ["etcd:/var/lib/etcd", {<<: *tls, volume: {subpath: etcd}}]
      healthcheck:
        <<: *healthcheck
        test: [CMD, bash, -c, "exec 3<>/dev/tcp/localhost/2381; printf 'GET /health HTTP/1.0\\r\\n\\r\\n' >&3; grep -q '200 OK' <&3"]

  nats:
    build: {context: ., target: nats}
    ports: ["127.0.0.1:14222:4222"]  # for the network driver, and for clients on the host
    <<: &nats
      <<: *container
      image: cilia-nats
      cpu_shares: *server-shares
      pull_policy: never
      depends_on: {pki: *done}
      volumes: [{<<: *tls, target: /pki/nats, volume: {subpath: nats}}]  # the path that nats.conf uses
      healthcheck:
        <<: *healthcheck
        test: [CMD, bash, -c, "exec 3<>/dev/tcp/localhost/8222; printf 'GET /healthz HTTP/1.0\\r\\n\\r\\n' >&3; grep -q '200 OK' <&3"]

  # The command line (`docker compose exec cilia cilia status`). It connects the containers that have the label cilia.node.
  cilia:
    <<: *service
    build: {context: ., target: cilia}
    command: cilia endpoint join
    user: root  # root owns Docker's socket
    cap_add: [DAC_OVERRIDE]  # the user `nobody` owns the credentials
    environment: {<<: *environment, CILIA_TLS: /tls, CILIA_NATS_CONNECT_SECONDS: 15}
    volumes:
      - /var/run/docker.sock:/var/run/docker.sock
      - ./examples:/examples:ro
      - {<<: *tls, volume: {subpath: admin.compose}}
    healthcheck: &status
      <<: *healthcheck
      test: [CMD, cilia, status, --wait, --timeout, "60"]  # waiting costs less than starting Python again
      timeout: 3m
      interval: 60s

  # The network driver `cilia`, and the published ports of all connected containers (docs/getting-started/docker.md).
  driver:
    <<: *service
    command: cilia docker serve --nodes node1,node2,node3
    network_mode: host
    extra_hosts: ["nats:127.0.0.1"]  # the name in NATS's certificate
    user: root
    cap_add: [DAC_OVERRIDE, NET_ADMIN, NET_BIND_SERVICE]
    environment: {CILIA_NATS_URLS: "nats://nats:14222", CILIA_TLS: /tls}
    volumes:
      - /var/run/docker.sock:/var/run/docker.sock
      - /run/docker/plugins:/run/docker/plugins
      # The containers' resolv.conf files. Set DOCKER_ROOT in .env if Docker has another data-root.
      - ${DOCKER_ROOT:-/var/lib/docker}/containers:${DOCKER_ROOT:-/var/lib/docker}/containers
      - *pods
      - {<<: *tls, volume: {subpath: docker}}
    healthcheck: {<<: *healthcheck, test: [CMD, test, -S, /run/docker/plugins/cilia.sock]}

  identity:
    <<: *replicas
    command: cilia-identity --keep-cluster-id true --cluster-id ${CILIA_CLUSTER_ID:-0} --former-cluster-id ${CILIA_FORMER_CLUSTER_ID:-0}
    volumes: [{<<: *tls, volume: {subpath: identity}}]
  ipam:
    <<: *replicas
    command: cilia-ipam
    # From your environment: off, pods or nodes. Without it, the cluster keeps its state (docs/guides/encryption.md).
    environment: {<<: *environment, CILIA_ENCRYPTION: &encryption "${CILIA_ENCRYPTION:-keep}"}
    volumes: [{<<: *tls, volume: {subpath: ipam}}]
  operator: {<<: *replicas, command: cilia-operator --expects-hubble true, volumes: [{<<: *tls, volume: {subpath: operator}}]}
  policy: {<<: *replicas, command: cilia-policy, volumes: [{<<: *tls, volume: {subpath: policy}}]}
  loadbalancer: {<<: *replicas, command: cilia-loadbalancer, volumes: [{<<: *tls, volume: {subpath: loadbalancer}}]}
  recorder: {<<: *replicas, command: cilia-recorder, volumes: [{<<: *tls, volume: {subpath: recorder}}]}
  # The web page needs the token in /hubble/token, and Hubble's API needs a client certificate
  # (docs/guides/hubble.md).
  hubble:
    <<: *service
    command: >-
      cilia-hubble --api-listen 0.0.0.0:4245 --api-tls /tls --history-directory /hubble/history
      --web-listen 0.0.0.0:12000 --web-token-file /hubble/token
    ports: ["127.0.0.1:4245:4245", "127.0.0.1:12000:12000"]
    tmpfs: /tmp
    volumes: ["hubble:/hubble", {<<: *tls, volume: {subpath: hubble}}]

  node1: {<<: *node, hostname: node1, volumes: ["pins1:/sys/fs/bpf"]}
  node2: {<<: *node, hostname: node2, volumes: ["pins2:/sys/fs/bpf"]}
  node3: {<<: *node, hostname: node3, volumes: ["pins3:/sys/fs/bpf"]}
  agent1:
    <<: *agent
    network_mode: service:node1
    environment: {<<: [*environment, *remembered], CILIA_NODE: node1}
    volumes: ["pins1:/sys/fs/bpf", "state1:/var/lib/cilia", *pods, *cgroups, {<<: *tls, volume: {subpath: agent.node1}}]
  agent2:
    <<: *agent
    network_mode: service:node2
    environment: {<<: [*environment, *remembered], CILIA_NODE: node2}
    volumes: ["pins2:/sys/fs/bpf", "state2:/var/lib/cilia", *pods, *cgroups, {<<: *tls, volume: {subpath: agent.node2}}]
  agent3:
    <<: *agent
    network_mode: service:node3
    environment: {<<: [*environment, *remembered], CILIA_NODE: node3}
    volumes: ["pins3:/sys/fs/bpf", "state3:/var/lib/cilia", *pods, *cgroups, {<<: *tls, volume: {subpath: agent.node3}}]
  dns1: {<<: *dns, network_mode: "service:node1", volumes: ["pins1:/sys/fs/bpf", "state1:/var/lib/cilia"]}
  dns2: {<<: *dns, network_mode: "service:node2", volumes: ["pins2:/sys/fs/bpf", "state2:/var/lib/cilia"]}
  dns3: {<<: *dns, network_mode: "service:node3", volumes: ["pins3:/sys/fs/bpf", "state3:/var/lib/cilia"]}
  proxy1: {<<: *proxy, network_mode: "service:node1", volumes: ["pins1:/sys/fs/bpf", "state1:/var/lib/cilia"]}
  proxy2: {<<: *proxy, network_mode: "service:node2", volumes: ["pins2:/sys/fs/bpf", "state2:/var/lib/cilia"]}
  proxy3: {<<: *proxy, network_mode: "service:node3", volumes: ["pins3:/sys/fs/bpf", "state3:/var/lib/cilia"]}

  # The profile `bgp`: a BGP speaker on each node (docs/guides/bgp.md).
  bgp1:
    <<: &speaker
      <<: *container
      image: cilia
      pull_policy: never
      profiles: [bgp]
      labels: *on-node
      command: cilia bgp speaker
      user: root
      cap_add: [NET_BIND_SERVICE, NET_RAW]
      stop_signal: SIGKILL  # SIGTERM would withdraw all routes, despite graceful restart
    network_mode: service:node1
    volumes: ["state1:/var/lib/cilia"]
  bgp2: {<<: *speaker, network_mode: "service:node2", volumes: ["state2:/var/lib/cilia"]}
  bgp3: {<<: *speaker, network_mode: "service:node3", volumes: ["state3:/var/lib/cilia"]}

  frontend:
    <<: &example
      <<: *container
      cap_add: [NET_RAW]  # for ping
      image: busybox
      network_mode: none
      profiles: [example]
      command: httpd -f
      init: true
    labels: {cilia.node: node1, cilia.dns: cilia, cilia.namespace: shop, cilia.label.app: frontend}
  catalog:
    <<: *example
    labels: {cilia.node: node2, cilia.dns: cilia, cilia.namespace: shop, cilia.label.app: catalog, cilia.label.tier: backend}

  # The profile `mesh`: a second cluster, west, which has one node and is connected to the first
  # (docs/guides/mesh.md).
  mesh:
    <<: *replicas
    profiles: [mesh]
    command: cilia-mesh --advertise mesh:2378 --issuer issuer:4225
    volumes: [{<<: *tls, volume: {subpath: mesh}}]
  connect:
    <<: *pki
    profiles: [mesh]
    command: cilia mesh connect west --wait
    restart: on-failure:5
    environment:
      CILIA_PKI: /pki
      CILIA_TLS: /pki/admin.compose
      CILIA_NATS_URLS: nats://nats:4222
      CILIA_NATS_CONNECT_SECONDS: 15
      CILIA_CONTEXTS: /examples/mesh/contexts.toml
    depends_on: {mesh: *ready, agent1: *ready, west-mesh: *ready, west-agent: *ready}
    volumes: ["pki:/pki", "west-pki:/west-pki", "./examples:/examples:ro"]
  west-pki:
    <<: *pki
    profiles: [mesh]
    environment: {CILIA_CLUSTER: west, CILIA_PKI: /pki, CILIA_NATS_URLS: nats://west-nats:4222}
    command: cilia pki init --hosts west-nats,west-etcd agent.node1 admin.compose
    volumes: ["west-pki:/pki"]
  west-issuer:
    <<: *issuer
    profiles: [mesh]
    environment: {CILIA_CLUSTER: west, CILIA_PKI: /pki}
    depends_on: {west-pki: *done}
    volumes: ["west-pki:/pki"]
  west-authorize:
    <<: *authorize
    profiles: [mesh]
    environment: {CILIA_CLUSTER: west, CILIA_PKI: /pki}
    command: cilia pki authorize west-etcd:2379 --timeout 10m
    depends_on: {west-etcd: *ready}
    volumes: [{<<: *west-tls, target: /pki/keeper, volume: {subpath: keeper}}]
  west-etcd:
    <<: *etcd
    profiles: [mesh]
    depends_on: {west-pki: *done}
    volumes: ["west-etcd:/var/lib/etcd", {<<: *west-tls, volume: {subpath: etcd}}]
  west-nats:
    <<: *nats
    profiles: [mesh]
    ports: ["127.0.0.1:14223:4222"]
    depends_on: {west-pki: *done}
    volumes: [{<<: *west-tls, target: /pki/nats, volume: {subpath: nats}}]
  west-identity:
    <<: &west
      <<: *service
      profiles: [mesh]
      depends_on: {west-authorize: *done, west-nats: *ready}
      environment: &west-environment
        <<: *environment
        CILIA_CLUSTER: west
        CILIA_NATS_URLS: nats://west-nats:4222
        CILIA_ETCD_ENDPOINTS: west-etcd:2379
        CILIA_EXPECTED_REPLICAS: 1
        CILIA_POOLS: default=10.245.0.0/16/26,default6=fd00:245::/48/64
    command: cilia-identity --cluster-id 2
    volumes: [{<<: *west-tls, volume: {subpath: identity}}]
  west-ipam:
    <<: *west
    command: cilia-ipam
    environment: {<<: *west-environment, CILIA_ENCRYPTION: *encryption}
    volumes: [{<<: *west-tls, volume: {subpath: ipam}}]
  west-operator: {<<: *west, command: cilia-operator, volumes: [{<<: *west-tls, volume: {subpath: operator}}]}
  west-policy: {<<: *west, command: cilia-policy, volumes: [{<<: *west-tls, volume: {subpath: policy}}]}
  west-loadbalancer: {<<: *west, command: cilia-loadbalancer, volumes: [{<<: *west-tls, volume: {subpath: loadbalancer}}]}
  west-recorder: {<<: *west, command: cilia-recorder, volumes: [{<<: *west-tls, volume: {subpath: recorder}}]}
  west-mesh:
    <<: *west
    command: cilia-mesh --advertise west-mesh:2378 --issuer west-issuer:4225
    volumes: [{<<: *west-tls, volume: {subpath: mesh}}]
  west-node: {<<: *node, profiles: [mesh], hostname: west-node, volumes: ["west-pins:/sys/fs/bpf"]}
  west-agent:
    <<: *agent
    profiles: [mesh]
    depends_on: {west-authorize: *done, west-nats: *ready}
    network_mode: service:west-node
    environment: {<<: [*west-environment, *remembered], CILIA_NODE: node1}
    volumes: ["west-pins:/sys/fs/bpf", "west-state:/var/lib/cilia", *pods, *cgroups, {<<: *west-tls, volume: {subpath: agent.node1}}]
  west-dns:
    <<: *dns
    profiles: [mesh]
    network_mode: service:west-node
    volumes: ["west-pins:/sys/fs/bpf", "west-state:/var/lib/cilia"]
  west-proxy:
    <<: *proxy
    profiles: [mesh]
    network_mode: service:west-node
    volumes: ["west-pins:/sys/fs/bpf", "west-state:/var/lib/cilia"]
  west-cilia:
    <<: *west
    user: root
    cap_add: [DAC_OVERRIDE]
    healthcheck: *status
    command: cilia endpoint join --only-named
    depends_on: {connect: *done}
    environment: {<<: *west-environment, CILIA_TLS: /tls, CILIA_NATS_CONNECT_SECONDS: 15}
    volumes: [/var/run/docker.sock:/var/run/docker.sock, "./examples:/examples:ro", {<<: *west-tls, volume: {subpath: admin.compose}}]
  west-catalog:
    <<: *example
    profiles: [mesh]
    labels: {cilia.cluster: west, cilia.node: node1, cilia.namespace: shop, cilia.label.app: catalog, cilia.label.tier: backend}

volumes:
  pki:
  etcd:
  hubble:
  state1:
  state2:
  state3:
  pins1: &bpffs {driver_opts: {type: bpf, device: bpf}}
  pins2: *bpffs
  pins3: *bpffs
  west-pki:
  west-etcd:
  west-state:
  west-pins: *bpffs
