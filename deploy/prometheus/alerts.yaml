# Alerting rules for one cluster. docs/operations/running.md explains how to respond to them.
groups:
  - name: cilia-control-plane
    rules:
      - alert: CiliaProcessDown
        expr: up{job=~"cilia-.+"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.job }} at {{ $labels.instance }}."
          description: Existing pods keep their connectivity. Check that the process is running, and read its log.
      - alert: CiliaNoLeader
        expr: sum by (job, component) (cilia_leading) < 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ or $labels.component $labels.job }} has no leader."
          description: Changes do not reach the nodes, but existing pods keep their connectivity. Check that the component can reach etcd and NATS.
      - alert: CiliaServiceDown
        expr: max by (job) (up{job=~"cilia-(ipam|identity|policy|control-plane)"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "All replicas of {{ $labels.job }} are down or cannot be scraped."
          description: New pods and policy changes may be blocked, but existing pods keep their connectivity. Check the component's processes and logs.
      - alert: CiliaComponentFailing
        expr: increase(cilia_component_restarts_total[5m]) > 2
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.component }} keeps failing in cilia-control-plane at {{ $labels.instance }}."
          description: The other components keep running. The process's log shows the reason.
      - alert: CiliaProcessRestarting
        expr: changes(cilium_process_start_time_seconds[15m]) > 2
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} at {{ $labels.instance }} has restarted {{ $value }} times in 15 minutes."
          description: Read the end of its previous log, and check whether it has run out of memory.
      - alert: CiliaEtcdMemberDown
        expr: max(cilia_etcd_members_down) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} members of etcd are down or outside the quorum."
          description: Another failure may stop all changes. Run 'cilia status' to see the members.
      - alert: CiliaEtcdRebuilt
        expr: max(max_over_time(cilia_recovering[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "etcd was rebuilt or restored within the last 15 minutes."
          description: Nodes get no updates until the recovery ends. Run 'cilia status' to see what it waits for.
      - alert: CiliaNodesSilent
        expr: max(cilia_nodes_stale) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The agents of {{ $value }} nodes have stopped sending heartbeats."
          description: Their pods keep their connectivity, but get no policy changes. Run 'cilia node list' to find them.
      - alert: CiliaFindings
        expr: max(cilia_findings) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The operator reports {{ $value }} warnings about the cluster."
          description: Run 'cilia status' to read the warnings.
      - alert: CiliaServicesPending
        expr: max(cilia_services_pending) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} Services have no LoadBalancer address."
          description: Run 'cilia service list' to find them.
      - alert: CiliaKubernetesBehind
        expr: min by (kind) (cilia_watch_age_seconds) > 120
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The watch of {{ $labels.kind }} on the Kubernetes API server is out of date on all replicas."
          description: Changes to these objects are not applied, and the last known state is still enforced. Run 'cilia status' for the reason.
      - alert: CiliaKubernetesRefused
        expr: max(cilia_imports_refused) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Cilia has rejected {{ $value }} Kubernetes objects."
          description: A rejected policy is enforced only in part. Run 'kubectl get events -A --field-selector reason=Refused' for the reasons.
      - alert: CiliaMeshRemoteNotReady
        expr: max by (target_cluster) (cilia_mesh_remote_ready) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "This cluster receives no updates from the remote cluster {{ $labels.target_cluster }}."
          description: The remote cluster's last known state stays in use, unless a timeout configured for that cluster expires. Run 'cilia mesh status' for the reason.
      - alert: CiliaMeshUnfit
        expr: max(cilia_mesh_unfit) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "This cluster's configuration has become incompatible with its remote clusters."
          description: Clusters that are already connected stay connected. Run 'cilia mesh status' for the conflict and its fix.
      - alert: CiliaCertificateEnds
        expr: min(cilia_certificate_seconds) < 7 * 86400
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "A certificate of Cilia expires in {{ $value | humanizeDuration }}."
          description: Run 'cilia pki status' to see the certificate and the command that renews it.
      - alert: CiliaUnreadableValues
        expr: max by (job) (cilia_unreadable_values) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} ignores values in etcd that it cannot decode."
          description: The component's log lists the affected keys.
      - alert: CiliaPolicyStragglers
        expr: min(cilia_policy_stragglers) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} nodes do not enforce the newest policy revision."
          description: Run 'cilia policy wait' to list these nodes.
      - alert: CiliaPolicySlow
        expr: histogram_quantile(0.99, sum by (le) (rate(cilia_policy_propagation_seconds_bucket[10m]))) > 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Policy changes take {{ $value | humanizeDuration }} to be enforced (99th percentile)."
          description: Open the trace of an exemplar of cilia_policy_propagation_seconds to find the slow step. A node whose clock is ahead also appears slow.
  - name: cilia-nodes
    rules:
      - alert: CiliaAgentLoopFailed
        expr: time() - cilia_loop_failure_timestamp_seconds < 600
        labels: {severity: warning}
        annotations:
          summary: "The agent on {{ $labels.instance }} has restarted {{ $labels.part }}, because the loop {{ $labels.loop }} failed."
          description: The data plane keeps its state. Run 'cilia status' for the error, and report it with the traceback in the agent's log.
      - alert: CiliaPolicyRefused
        expr: cilia_policy_refused > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A policy does not fit into the BPF maps on {{ $labels.instance }}."
          description: The pods get no new permissions, or are locked down. Select fewer peers or ports, or raise the agent's setting maps.policy.
      - alert: CiliaHostPolicyNotEnforced
        expr: sum by (instance) (cilia_host_firewall_state{state!~"Open|Confirmed"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not confirmed its host policy."
          description: The policy is pending, on probation, rolled back, or turned off at the console. cilia status gives the reason.
      - alert: CiliaMapNearlyFull
        expr: cilium_bpf_map_pressure > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.map_name }} on {{ $labels.instance }} is {{ $value | humanizePercentage }} full."
          description: If one of the agent's maps.* settings sizes this BPF map, raise that setting and restart the agent.
      - alert: CiliaEndpointsNotReady
        expr: cilium_endpoint_state{endpoint_state="waiting-to-regenerate"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Pods on {{ $labels.instance }} are waiting for their policy."
          description: Their traffic is dropped until the agent has programmed the policy. Run 'cilia status' for the reason.
      - alert: CiliaNoPodAddresses
        expr: cilia_pod_addresses_free == 0 and max_over_time(cilia_pod_addresses_free[1w]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has run out of IPv4 addresses for pods."
          description: New pods on this node cannot get an address. Add a network to the pool in ipam's setting 'pools'.
      - alert: CiliaDropsForLackOfRoom
        expr: >-
          sum by (instance, reason) (rate(cilium_drop_count_total{
          reason=~"CT: Map insertion failed|No mapping for NAT masquerade|Nat no room|Ct quota|Nat quota"}[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} drops new connections: {{ $labels.reason }}."
          description: A conntrack or NAT limit is reached. Find the pod with 'cilia monitor --verdict dropped', or raise the agent's maps.conntrack, maps.nat or nat_quota.
      - alert: CiliaForeignChanges
        expr: increase(cilia_drift_foreign_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Another program changed Cilia's kernel state on {{ $labels.instance }}."
          description: The agent repaired the change and logged the details. Look for a firewall script or a second network plugin.
      - alert: CiliaBusRefusals
        expr: increase(cilia_bus_refusals_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "NATS denied {{ $labels.instance }} permission to publish or subscribe."
          description: The agent's log shows the NATS subject. If you have turned on a new feature, run 'cilia pki init' again to update the permissions.
      - alert: CiliaRecordsDamaged
        expr: cilia_records_damaged_total > 0
        labels: {severity: warning}
        annotations:
          summary: "A pod's state file on {{ $labels.instance }} was corrupt."
          description: The agent falls back to the file's second copy. Check the node's disk.
      - alert: CiliaUnprotectedContainers
        expr: cilia_unprotected_containers > 0
        for: 10m
        labels: {severity: info}
        annotations:
          summary: "Containers on {{ $labels.instance }} use non-Cilia networks, where no policy is enforced."
          description: Run 'cilia status' to list these containers.
      - alert: CiliaNodesUnreachable
        expr: count(cilium_node_health_connectivity_status{status="unreachable"} > 0)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Health probes from {{ $value }} nodes cannot reach at least one other node."
          description: Pod traffic between these nodes may fail. Run 'cilia status' to see which nodes are affected.
  - name: cilia-hubble
    rules:
      - alert: CiliaEventsLost
        expr: rate(hubble_lost_events_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps losing flow events in {{ $labels.source }}."
          description: Packets are not affected. Lower node_event_limit, or raise event_share or trace_seconds.
      - alert: CiliaFlowSeriesFull
        expr: rate(cilia_flow_series_refused_total[5m]) > 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} counts flows without their context labels."
          description: Choose fewer labels in flow_metrics.context, or raise flow_metrics.most_series.
      - alert: CiliaFlowExportFails
        expr: rate(cilia_otlp_flows_failed_total[5m]) + rate(cilia_otlp_flows_lost_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Flows from {{ $labels.instance }} do not reach the OTLP collector."
          description: The log of hubble shows the collector's response. If the collector is too slow, export fewer flows with otlp.filter.
      - alert: CiliaFlowFileIncomplete
        expr: rate(cilia_hubble_export_failed_total[5m]) + rate(cilia_hubble_export_dropped_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Flows of {{ $labels.instance }} are missing from its export file."
          description: Run 'cilia status' for the cause. Free disk space, or narrow hubble_export.allowlist.
      - alert: CiliaHistoryNotWritten
        expr: rate(cilia_history_failures_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} fails to write the history database {{ $labels.file }}."
          description: Live flows are not affected. Check the disk of history.directory, and free space on it.
      - alert: CiliaHistoryLags
        expr: cilia_history_lag_seconds > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} last wrote the history of the cluster's state {{ $value | humanizeDuration }} ago."
          description: The command 'cilia at' cannot show any later state. Check the disk of history.directory, and run 'cilia status'.
      - alert: CiliaBgpSessionDown
        expr: cilia_bgp_session_up == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The BGP session between {{ $labels.instance }} and {{ $labels.peer }} is down."
          description: The peer gets no routes from this node. 'cilia bgp peers' shows the reason.
      - alert: CiliaDnsCacheFull
        expr: rate(cilia_dns_messages_total{outcome="no_room"}[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The BPF maps for DNS queries or resolved addresses are full on {{ $labels.instance }}."
          description: Lookups under DNS rules can fail. Raise dns.pods, dns.pod_names or dns.pod_addresses.
      - alert: CiliaEnvoyFailing
        expr: cilia_proxy_failing > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Envoy on {{ $labels.instance }} does not enforce the current HTTP and TLS rules."
          description: Ports with such rules are blocked, or keep their previous rules. Run 'cilia status' for the reason.
      - alert: CiliaDnsProxyMissing
        expr: rate(cilia_dns_messages_total{outcome="no_proxy"}[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no proxy for DNS over TCP."
          description: Lookups with large answers fail under DNS rules. Check that cilia-dns runs on the node.
  - name: cilia-encryption
    rules:
      - alert: CiliaEncryptionChangeStuck
        expr: max(cilia_encryption_step_seconds) > 300
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A step of an encryption change has lasted {{ $value | humanizeDuration }}."
          description: Run 'cilia encrypt status', which names the nodes that the change waits for.
      - alert: CiliaEncryptionFailing
        expr: cilia_encryption_failing > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} fails to configure encryption."
          description: Its pods may not reach other nodes. 'cilia encrypt status NODE' shows the reason.
      - alert: CiliaUnencryptedDrops
        expr: sum by (instance) (rate(cilium_drop_count_total{reason="Traffic is unencrypted"}[2m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} drops unencrypted packets."
          description: Find the sender with 'cilia monitor --verdict dropped', and check 'cilia encrypt status'.
