{{/* Environment of the agent and of cilia-agent-teardown. */}}
{{- define "cilia.agentEnvironment" -}}
{{- $own := dict
  "node" "$(NODE_NAME)"
  "ipv4" "$(NODE_ADDRESS)"
  "pool" (ternary "" "default" (empty .Values.ipam.ipv4))
  "pool6" (ternary "" "default6" (empty .Values.ipam.ipv6))
  "nats.tls" "/var/lib/cilia/tls"
  "kubernetes.enabled" true
  "kubernetes.pod_cidrs" (eq .Values.ipam.mode "kubernetes")
  "cni.configuration" "/etc/cni/net.d/05-cilia.conflist"
  "balancer.cgroup" "/run/cgroup"
  "dns.start_process" (eq (toString ((.Values.dns).proxy).enabled) "false")
  "proxy.start_process" false
  "telemetry.listen" (printf "$(NODE_ADDRESS):%d" (int .Values.agent.port))
}}
{{- range $name, $value := omit (.Values.dns | default dict) "proxy" }}
  {{- $_ := set $own (printf "dns.%s" (snakecase $name)) $value }}
{{- end }}
{{- if not .Values.cleanup }}
  {{- $_ := set $own "enrolment_directory" "/enrolment" }}
{{- end }}
{{- if eq (toString .Values.policyDenyResponse) "icmp" }}
  {{- $_ := set $own "policy_deny_response" "icmp" }}
{{- end }}
{{- if .Values.besideCilium }}{{ $_ := set $own "kubernetes.beside_cilium" true }}{{ end }}
{{- if (.Values.egressGateway).enabled }}{{ $_ := set $own "egress_gateway" true }}{{ end }}
{{- if (.Values.hostFirewall).enabled }}
  {{- $ports := .Values.ports }}
  {{- $_ := set $own "host_firewall" true }}
  {{- $_ := set $own "host_firewall_frontends" (.Values.hostFirewall.frontends | default false) }}
  {{- /* 2379 and 2380 are the ports of Kubernetes' own etcd. */}}
  {{- $_ := set $own "host_server_ports" (list $ports.nats $ports.natsRoutes $ports.issuer $ports.etcd $ports.etcdPeers 2379 2380) }}
  {{- $_ := set $own "host_mesh_ports" (list $ports.mesh) }}
  {{- with concat (.Values.apiServers | default list) (.Values.hostFirewall.servers | default list) }}
    {{- $_ := set $own "host_servers" . }}
  {{- end }}
  {{- with .Values.hostFirewall.joinNetworks }}{{ $_ := set $own "host_join_networks" . }}{{ end }}
  {{- range $name, $value := pick .Values.hostFirewall "adminNetworks" "sshPorts" }}
    {{- $_ := set $own (printf "host_%s" (snakecase $name)) $value }}
  {{- end }}
{{- end }}
{{- if .Values.endpointLockdownOnMapOverflow }}
  {{- $_ := set $own "endpoint_lockdown_on_policy_overflow" true }}
{{- end }}
{{- if eq (toString (.Values.envoy).enabled) "false" }}
  {{- $_ := set $own "proxy.envoy" "/envoy-is-disabled-in-the-chart" }}
{{- end }}
{{- if (.Values.hubbleExport).enabled }}
  {{- range $name, $value := omit .Values.hubbleExport "enabled" "dynamic" }}
    {{- if kindIs "slice" $value }}
      {{- $_ := set $own (printf "hubble_export.%s" (lower $name)) $value }}
    {{- else }}
      {{- $_ := set $own (printf "hubble_export.%s" (snakecase $name)) $value }}
    {{- end }}
  {{- end }}
  {{- $_ := set $own "hubble_export.file_path" (include "cilia.exportPath" .) }}
{{- end }}
{{- with include "cilia.dynamicExport" . | fromJson }}
  {{- $_ := set $own "hubble_export.dynamic_file" "/flowlog-config/flowlogs.yaml" }}
  {{- $_ := set $own "hubble_export.dynamic_directories" .directories }}
{{- end }}
{{- include "cilia.environment" (list (include "cilia.busSettings" . | fromJson) (include "cilia.metricsSettings" . | fromJson) $own .Values.settings .Values.agent.settings) }}
{{- end }}

{{/* File of the flow export. An upgrade with --reuse-values may lack the default of values.yaml. */}}
{{- define "cilia.exportPath" -}}
{{ (.Values.hubbleExport).filePath | default "/var/log/cilia/events.log" }}
{{- end }}

{{/* Directory of the node that the flow export needs, unless the agent mounts it anyway. */}}
{{- define "cilia.exportDirectory" -}}
{{- $path := include "cilia.exportPath" . }}
{{- if and (.Values.hubbleExport).enabled (not (regexMatch "^(stdout$|/(run|var/run|var/lib)/cilia/)" $path)) }}
{{- dir $path }}
{{- end }}
{{- end }}

{{/* The values hubbleExport.dynamic as JSON, with defaults for an upgrade with --reuse-values; empty if they are off. */}}
{{- define "cilia.dynamicExport" -}}
{{- $given := (.Values.hubbleExport).dynamic | default dict }}
{{- $all := dict }}
{{- if $given.enabled }}
  {{- $all = dict "content" ($given.content | default list) "createConfigMap" (dig "createConfigMap" true $given) }}
  {{- $_ := set $all "configMapName" ($given.configMapName | default "cilia-flowlog-config") }}
  {{- $_ := set $all "directories" ($given.directories | default (list "/var/log/cilia") | uniq) }}
{{- end }}
{{- toJson $all }}
{{- end }}

{{/* Further directories of the node that the dynamic exports need, as a JSON list. */}}
{{- define "cilia.dynamicExportDirectories" -}}
{{- $needed := list }}
{{- range (include "cilia.dynamicExport" . | fromJson).directories }}
  {{- if not (or (eq . (include "cilia.exportDirectory" $)) (regexMatch "^/(run|var/run|var/lib)/cilia(/|$)" .)) }}
    {{- $needed = append $needed . }}
  {{- end }}
{{- end }}
{{- toJson $needed }}
{{- end }}

{{/* Spec fields shared by the pods that run on every node. The cleanup also covers nodes with etcd but no agent. */}}
{{- define "cilia.nodePod" -}}
{{- $given := ternary .Values.agent dict (not .Values.cleanup) -}}
{{- $moved := ternary (dict "cilia.io/network" "cilia") dict (and (not (empty .Values.besideCilium)) (not .Values.cleanup)) -}}
{{ include "cilia.pod" . }}
{{ include "cilia.nodeSelector" (merge $moved ($given.nodeSelector | default dict)) }}
{{- with $given.affinity }}
affinity: {{ toJson . }}
{{- end }}
priorityClassName: system-node-critical
tolerations: {{ dig "tolerations" (list (dict "operator" "Exists")) $given | toJson }}
automountServiceAccountToken: false
securityContext: {runAsUser: 0, runAsGroup: 0, seccompProfile: {type: RuntimeDefault}}
{{- end }}

{{/* Update strategy of a DaemonSet; takes a list of the user's strategy and the default rollingUpdate. */}}
{{- define "cilia.updateStrategy" -}}
{{- $given := first . | default dict }}
{{- if eq (toString $given.type) "OnDelete" -}}
updateStrategy: {type: OnDelete}
{{- else -}}
updateStrategy: {type: RollingUpdate, rollingUpdate: {{ $given.rollingUpdate | default (last .) | toJson }}}
{{- end }}
{{- end }}

{{/*
Makes a container ready once it has run for 3 s, so that a rollout stops at an image that crashes.
minReadySeconds is no substitute: with maxSurge, Kubernetes can lose that timer and never continue.
*/}}
{{- define "cilia.settlingProbe" -}}
startupProbe: {exec: {command: [sh, -c, ":"]}, initialDelaySeconds: 3, periodSeconds: 1, timeoutSeconds: 10, failureThreshold: 120}
{{- end }}

{{/* Security context of the agent; docs/operations/security.md explains it. DAC_OVERRIDE is for CNI directories that root does not own. */}}
{{- define "cilia.agentContext" -}}
{{ include "cilia.confined" (list "BPF" "DAC_OVERRIDE" "NET_ADMIN" "NET_BIND_SERVICE" "NET_RAW" "PERFMON" "SYS_ADMIN") }}
appArmorProfile: {type: Unconfined}
seLinuxOptions: {type: spc_t}
{{- end }}

{{/* Directories of the node. `run` and `state` have the same paths in the pod, because the CNI plugin uses them on the host. */}}
{{- define "cilia.nodeVolumes" -}}
- {name: run, hostPath: {path: /run/cilia, type: DirectoryOrCreate}}
- {name: state, hostPath: {path: /var/lib/cilia, type: DirectoryOrCreate}}
- {name: bpffs, hostPath: {path: {{ .Values.agent.paths.bpffs | quote }}, type: DirectoryOrCreate}}
- {name: cni-configuration, hostPath: {path: {{ .Values.agent.paths.cniConfiguration | quote }}, type: DirectoryOrCreate}}
- {name: cni-programs, hostPath: {path: {{ .Values.agent.paths.cniPrograms | quote }}, type: DirectoryOrCreate}}
{{- end }}

{{/* Mounts of cilia.nodeVolumes, except for the directory of the CNI plugins. */}}
{{- define "cilia.nodeMounts" -}}
- {name: run, mountPath: /run/cilia}
- {name: state, mountPath: /var/lib/cilia}
- {name: bpffs, mountPath: /sys/fs/bpf}
- {name: cni-configuration, mountPath: /etc/cni/net.d}
{{- end }}
