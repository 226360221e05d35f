{{- if not .Values.cleanup }}
{{- $pools := list }}
{{- with .Values.ipam.ipv4 }}{{ $pools = append $pools (printf "default=%s" .) }}{{ end }}
{{- with .Values.ipam.ipv6 }}{{ $pools = append $pools (printf "default6=%s" .) }}{{ end }}
{{- $elected := dict "etcd.servers_file" "/servers/servers.json" "etcd.tls" "/tls" "etcd.max_txn_ops" 10000 "etcd.max_request_bytes" 10485760 }}
{{- with .Values.etcd.quotaBytes }}{{ $_ := set $elected "etcd.quota_bytes" (int64 .) }}{{ end }}
{{- $wireguard := (.Values.encryption).port | default 51871 | int }}
{{- /* Ports that cannot be host ports: the defaults of reserved_ports, and the chart's ports. */}}
{{- $reserved := concat (list 22 2379 2380 4240 6443 8472 10250 $wireguard (add1 $wireguard)) (values .Values.ports) | sortAlpha }}
{{- /* Hubble's API listens on all addresses, because a port-forward connects to localhost. */}}
{{- $special := dict
  "ipam" (set (include "cilia.encryptionSettings" . | fromJson) "pools" $pools)
  "kubernetes" (include "cilia.apiSettings" . | fromJson)
  "loadbalancer" (dict "kubernetes_networks" .Values.serviceNetworks "reserved_ports" $reserved)
  "mesh" (dict "listen" (printf "$(NODE_ADDRESS):%d" (int .Values.ports.mesh)))
  "hubble" (dict "api.listen" (printf "0.0.0.0:%d" (int .Values.ports.hubble)) "api.tls" "/tls")
}}
{{- $_ := set $special.kubernetes "helm_release" (printf "%s/%s" .Release.Namespace .Release.Name) }}
{{- if .Values.besideCilium }}{{ $_ := set $special.kubernetes "beside_cilium" true }}{{ end }}
{{- if .Values.networkPolicy }}
{{- /* The kubernetes component creates the policy (services/kubernetes/definitions/own_policy.py). */}}
{{- with .Values.ports }}{{ $_ := set $special.kubernetes "protected_ports" (list .nats .natsRoutes .issuer .etcd .etcdPeers) }}{{ end }}
{{- end }}
{{- with .Values.loadBalancer }}
{{- $_ := set $special.kubernetes "service_forwarding" .mode }}
{{- $_ := set $special.kubernetes "service_algorithm" .algorithm }}
{{- end }}
{{- if (.Values.nodeIPAM).enabled }}
{{- $mode := ternary "default" "enabled" (eq (toString .Values.defaultLBServiceIPAM) "nodeipam") }}
{{- $_ := set $special.kubernetes "node_ipam" $mode }}
{{- $_ := set $special.loadbalancer "node_ipam" $mode }}
{{- else if eq (toString .Values.defaultLBServiceIPAM) "nodeipam" }}
{{- fail "defaultLBServiceIPAM: nodeipam needs nodeIPAM.enabled: true" }}
{{- end }}
{{- if (.Values.bgp).enabled }}
{{- $_ := set $special.kubernetes "bgp_secrets_namespace" .Values.bgp.secretsNamespace }}
{{- end }}
{{- if (.Values.unmanagedPods).restart }}
  {{- range $name, $value := .Values.unmanagedPods }}
    {{- $_ := set $special.kubernetes (printf "unmanaged_pods.%s" (snakecase $name)) $value }}
  {{- end }}
{{- end }}
{{- $_ := set $special.kubernetes "node_configs.namespace" .Release.Namespace }}
{{- range $name, $keys := .Values.nodeConfigs }}
  {{- with $keys }}{{ $_ := set $special.kubernetes (printf "node_configs.%s" (snakecase $name)) . }}{{ end }}
{{- end }}
{{- with .Values.policySecrets }}{{ $_ := set $special.kubernetes "policy_secrets" . }}{{ end }}
{{- if include "cilia.gatewayNamespace" . }}
  {{- range $component, $settings := include "cilia.gatewaySettings" . | fromYaml }}
    {{- range $name, $value := $settings }}
      {{- if not (kindIs "invalid" $value) }}{{ $_ := set (get $special $component) $name $value }}{{ end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- with .Values.policyCIDRMatchMode }}{{ $_ := set $special "identity" (dict "policy_cidr_match_mode" .) }}{{ end }}
{{- if eq (toString (.Values.envoy).httpNormalizePath) "false" }}
{{- $_ := set $special "policy" (dict "http_normalize_path" false) }}
{{- end }}
{{- if .Values.besideCilium }}{{ $_ := set $special "policy" (set (dig "policy" dict $special) "beside_cilium" true) }}{{ end }}
{{- if (.Values.egressGateway).enabled }}{{ $_ := set $special.loadbalancer "egress_gateway" true }}{{ end }}
{{- if (.Values.hostFirewall).enabled }}
  {{- $_ := set $special "policy" (set (dig "policy" dict $special) "host_firewall" true) }}
  {{- range $name, $value := pick .Values.hostFirewall "probationSeconds" "confirmation" }}
    {{- $_ := set $special.policy (printf "host_%s" (snakecase $name)) $value }}
  {{- end }}
{{- end }}
{{- if and .Values.services.hubble (dig "enabled" true .Values.services.hubble) }}
{{- $_ := set $special "operator" (dict "expects_hubble" true) }}
{{- end }}
{{- if include "cilia.isSingleProcess" . }}
  {{- include "cilia.singleProcess" (dict "root" . "elected" $elected "special" $special) }}
{{- else }}
  {{- range $name, $service := .Values.services }}
    {{- if dig "enabled" true $service }}
      {{- $bus := include "cilia.busSettings" $ | fromJson }}
      {{- $own := dict "telemetry.listen" (printf "$(NODE_ADDRESS):%d" (int $service.port)) }}
      {{- $defaults := list $bus (include "cilia.metricsSettings" $ | fromJson) (ternary dict $elected (eq $name "hubble")) $own (dig $name dict $special) }}
      {{- include "cilia.deployment" (dict
        "root" $
        "name" $name
        "resources" $service.resources
        "settings" (concat $defaults (list $.Values.settings $service.settings))
        "probes" (include "cilia.probes" $service.port | fromYaml)
        "certificates" (list (dict "volume" "tls" "path" "/tls" "component" $name))
      ) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
