# Alerts of one cluster; docs/operations.md says more of what to do.
groups:
  - name: cilia-control-plane
    rules:
      - alert: CiliaProcessDown
        expr: up{job=~"cilia-.+"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} at {{ $labels.instance }} doesn't answer."
          description: Traffic goes on. Look at its unit and its log.
      - alert: CiliaNoLeader
        expr: sum by (job, component) (cilia_leading) < 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No replica of {{ or $labels.component $labels.job }} leads."
          description: Changes don't come into force, traffic goes on. As a rule etcd or NATS doesn't answer it.
      - alert: CiliaServiceDown
        expr: max by (job) (up{job=~"cilia-(ipam|identity|policy|control-plane)"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No replica of {{ $labels.job }} answers."
          description: New pods and changes of policy may wait, traffic goes on.
      - alert: CiliaComponentFailing
        expr: increase(cilia_component_restarts_total[5m]) > 2
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.component }} keeps failing in cilia-control-plane at {{ $labels.instance }}."
          description: The other components keep running. The process's log shows the reason.
      - alert: CiliaNodesSilent
        expr: max(cilia_nodes_stale) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Agents of {{ $value }} nodes are silent."
          description: Their pods talk on; after two hours the nodes are removed. 'cilia node list' names them.
      - alert: CiliaFindings
        expr: max(cilia_findings) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The operator has found something that needs somebody."
          description: Run 'cilia status', which prints it.
      - alert: CiliaServicesPending
        expr: max(cilia_services_pending) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} services lack a LoadBalancer address."
          description: Run 'cilia service list', which names them.
      - alert: CiliaKubernetesBehind
        expr: min by (kind) (cilia_watch_age_seconds) > 120
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No replica has heard of {{ $labels.kind }} from the API server for minutes."
          description: Traffic goes on as it was, changes wait. 'cilia status' says why.
      - alert: CiliaKubernetesRefused
        expr: max(cilia_imports_refused) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} objects of Kubernetes are refused."
          description: Run 'kubectl get events -A --field-selector reason=Refused'. A new policy that is refused isolates nobody.
      - alert: CiliaMeshRemoteNotReady
        expr: max by (target_cluster) (cilia_mesh_remote_ready) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Nothing new is learnt of the remote cluster {{ $labels.target_cluster }}."
          description: What was known of it is in force, unless its timers say otherwise. 'cilia mesh status' says why.
      - alert: CiliaMeshUnfit
        expr: max(cilia_mesh_unfit) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: This cluster has changed in a way that doesn't go with its remote clusters.
          description: What was connected goes on. 'cilia mesh status' says what is wrong and what helps.
      - alert: CiliaCertificateEnds
        expr: min(cilia_certificate_seconds) < 7 * 86400
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "A certificate ends in {{ $value | humanizeDuration }}."
          description: Run 'cilia pki status', which names the command that renews it.
      - alert: CiliaUnreadableValues
        expr: max by (job) (cilia_unreadable_values) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} leaves out values in etcd that it can't read."
          description: Its log names the keys.
      - alert: CiliaPolicyStragglers
        expr: min(cilia_policy_stragglers) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} nodes lack the newest policy."
          description: Run 'cilia policy wait', which names them.
      - alert: CiliaPolicySlow
        expr: histogram_quantile(0.99, sum by (le) (rate(cilia_policy_propagation_seconds_bucket[10m]))) > 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Policy takes {{ $value | humanizeDuration }} to come into force."
          description: An exemplar's trace shows where. A node whose clock is ahead looks slow, too.
  - name: cilia-nodes
    rules:
      - alert: CiliaPolicyRefused
        expr: cilia_policy_refused > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Policy finds no room on {{ $labels.instance }}."
          description: The former one stays in force. Name fewer peers or ports, or raise maps.policy.
      - alert: CiliaMapNearlyFull
        expr: cilium_bpf_map_pressure > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.map_name }} on {{ $labels.instance }} is {{ $value | humanizePercentage }} full."
          description: Its size is one of the settings maps.*.
      - alert: CiliaEndpointsNotReady
        expr: cilium_endpoint_state{endpoint_state="waiting-to-regenerate"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Pods on {{ $labels.instance }} wait for their policy."
          description: They can't talk until it comes. 'cilia status' says what the agent lacks.
      - alert: CiliaNoPodAddresses
        expr: cilia_pod_addresses_free == 0 and max_over_time(cilia_pod_addresses_free[1w]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has run out of IPv4 addresses for pods."
          description: The pools of ipam need more room.
      - alert: CiliaDropsForLackOfRoom
        expr: >-
          sum by (instance, reason) (rate(cilium_drop_count_total{
          reason=~"CT: Map insertion failed|No mapping for NAT masquerade|Nat no room|Ct quota|Nat quota"}[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} drops new connections: {{ $labels.reason }}."
          description: Find the pod by 'cilia monitor --verdict dropped'; or raise maps.conntrack, maps.nat or nat_quota.
      - alert: CiliaForeignChanges
        expr: increase(cilia_drift_foreign_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Another program changes what is the agent's on {{ $labels.instance }}."
          description: It is repaired, and the agent's log names it. Often a firewall script or a second network plugin.
      - alert: CiliaBusRefusals
        expr: increase(cilia_bus_refusals_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} asks for more than its credentials permit."
          description: Its log names the subject. If you have turned on a new feature, run 'cilia pki init' again.
      - alert: CiliaRecordsDamaged
        expr: cilia_records_damaged_total > 0
        labels: {severity: warning}
        annotations:
          summary: "A file about a pod on {{ $labels.instance }} was damaged."
          description: Its copy is used. Look at the node's disk.
      - alert: CiliaUnprotectedContainers
        expr: cilia_unprotected_containers > 0
        for: 10m
        labels: {severity: info}
        annotations:
          summary: "Containers on {{ $labels.instance }} are on networks of others, without policy."
          description: Run 'cilia status', which names them.
      - alert: CiliaNodesUnreachable
        expr: count(cilium_node_health_connectivity_status{status="unreachable"} > 0)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Pods of {{ $value }} nodes can't reach those of some other node."
          description: Run 'cilia status', which shows between which.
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
          summary: "Flows of {{ $labels.instance }} don't reach the collector."
          description: Its log says what the collector answers. If that is only slow, narrow otlp.filter.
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
          summary: "The disk of {{ $labels.instance }} refuses the history of {{ $labels.file }}."
          description: Live flows go on. Make room in history.directory.
      - alert: CiliaHistoryLags
        expr: cilia_history_lag_seconds > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The timeline of {{ $labels.instance }} ended {{ $value | humanizeDuration }} ago."
          description: Nothing later is known to 'cilia at'. Look at its disk, and at 'cilia status'.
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
          summary: "{{ $labels.instance }} has no room to store DNS queries or their addresses."
          description: Lookups under DNS rules can fail. Raise dns.pods, dns.pod_names or dns.pod_addresses.
      - alert: CiliaEnvoyFailing
        expr: cilia_proxy_failing > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Envoy on {{ $labels.instance }} does not enforce the current HTTP and TLS rules."
          description: Their ports are closed, or keep their previous rules. 'cilia status' shows the reason.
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
