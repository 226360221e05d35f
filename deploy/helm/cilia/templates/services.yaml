{{- if not .Values.cleanup }}
{{- $replicas := min .Values.replicas (len .Values.controlPlane) }}
{{- $pools := list }}
{{- with .Values.ipam.ipv4 }}{{ $pools = append $pools (printf "default=%s" .) }}{{ end }}
{{- with .Values.ipam.ipv6 }}{{ $pools = append $pools (printf "default6=%s" .) }}{{ end }}
{{- $elected := dict
  "expected_replicas" $replicas
  "etcd.endpoints" (include "cilia.etcdEndpoints" .)
  "etcd.tls" "/tls"
  "etcd.max_txn_ops" 10000
  "etcd.max_request_bytes" 10485760
}}
{{- with .Values.etcd.quotaBytes }}{{ $_ := set $elected "etcd.quota_bytes" (int64 .) }}{{ end }}
{{- $wireguard := (.Values.encryption).port | default 51871 | int }}
{{- /* Ports that cannot be host ports: the defaults of reserved_ports, and the chart's ports. */}}
{{- $reserved := concat (list 22 2379 2380 4240 6443 8472 10250 $wireguard (add1 $wireguard)) (values .Values.ports) | sortAlpha }}
{{- /* Hubble's API listens on all addresses, because a port-forward connects to localhost. */}}
{{- $special := dict
  "ipam" (set (include "cilia.encryptionSettings" . | fromJson) "pools" $pools)
  "kubernetes" (dict "api.servers" .Values.apiServers)
  "loadbalancer" (dict "kubernetes_networks" .Values.serviceNetworks "reserved_ports" $reserved)
  "mesh" (dict "listen" (printf "$(NODE_ADDRESS):%d" (int .Values.ports.mesh)))
  "hubble" (dict "api.listen" (printf "0.0.0.0:%d" (int .Values.ports.hubble)) "api.tls" "/tls")
}}
{{- with .Values.loadBalancer }}
{{- $_ := set $special.kubernetes "service_forwarding" .mode }}
{{- $_ := set $special.kubernetes "service_algorithm" .algorithm }}
{{- end }}
{{- if (.Values.bgp).enabled }}
{{- $_ := set $special.kubernetes "bgp_secrets_namespace" .Values.bgp.secretsNamespace }}
{{- end }}
{{- with .Values.policySecrets }}{{ $_ := set $special.kubernetes "policy_secrets" . }}{{ end }}
{{- with .Values.policyCIDRMatchMode }}{{ $_ := set $special "identity" (dict "policy_cidr_match_mode" .) }}{{ end }}
{{- if (.Values.singleProcess).enabled }}
{{- include "cilia.singleProcess" (dict "root" . "replicas" $replicas "elected" $elected "special" $special) }}
{{- else }}
{{- range $name, $service := .Values.services }}
{{- if dig "enabled" true $service }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "cilia.metadata" (list $ $name) | nindent 2 }}
spec:
  replicas: {{ $replicas }}
  selector:
    matchLabels: {{- include "cilia.selector" $name | nindent 6 }}
  # Only one replica fits on a node, because it uses the node's ports.
  strategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 1, maxSurge: 0}}
  minReadySeconds: 3
  template:
    metadata:
      labels: {{- include "cilia.selector" $name | nindent 8 }}
    spec:
      {{- include "cilia.controlPod" (list $ $.Values.controlPlane) | nindent 6 }}
      tolerations: {{ toJson $.Values.tolerations }}
      {{- if eq $name "kubernetes" }}
      serviceAccountName: cilia-kubernetes
      {{- else }}
      automountServiceAccountToken: false
      {{- end }}
      containers:
        - name: {{ $name }}
          {{- include "cilia.image" (list $ "cilia") | nindent 10 }}
          command: [cilia-{{ $name }}]
          {{- $bus := include "cilia.busSettings" $ | fromJson }}
          {{- $own := dict "telemetry.listen" (printf "$(NODE_ADDRESS):%d" (int $service.port)) }}
          {{- if and (eq $name "policy") (eq (toString ($.Values.envoy).httpNormalizePath) "false") }}
            {{- $_ := set $own "http_normalize_path" false }}
          {{- end }}
          {{- $all := list $bus (ternary dict $elected (eq $name "hubble")) $own (dig $name dict $special) }}
          env: {{- include "cilia.environment" (concat $all (list $.Values.settings $service.settings)) | nindent 12 }}
          {{- include "cilia.probes" $service.port | nindent 10 }}
          resources: {{ toJson $service.resources }}
          securityContext: {{- include "cilia.confined" list | nindent 12 }}
          volumeMounts:
            - {name: tls, mountPath: /tls, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: tls, secret: {secretName: cilia-{{ $name }}, defaultMode: 0440}}
        - {name: tmp, emptyDir: {}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "cilia.metadata" (list $ $name) | nindent 2 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "cilia.selector" $name | nindent 6 }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
