{{- /* This chart lacks the pods of a pinned etcd, so Helm would delete them. The lookup is empty under `helm template`. */}}
{{- if and (not .Values.cleanup) (or .Values.controlPlane (lookup "apps/v1" "DaemonSet" .Release.Namespace "cilia-etcd")) }}
  {{- fail (print
    "controlPlane: this release cannot run a control plane that is pinned to nodes, so nothing was changed. "
    "Move a pinned installation first: run 'cilia upgrade --control-plane auto' with release 0.4. "
    "Otherwise remove this value; nodeSelector and affinity choose the control plane's nodes"
  ) }}
{{- end }}
{{- if not (or .Values.ipam.ipv4 .Values.ipam.ipv6) }}
  {{- fail "ipam.ipv4 and ipam.ipv6 are both empty: set at least one pod network" }}
{{- end }}
{{- if and (((.Values.prometheus).tls).mtls).enabled (not .Values.prometheus.tls.enabled) }}
  {{- fail "prometheus.tls.mtls.enabled needs prometheus.tls.enabled" }}
{{- end }}
{{- if .Values.besideCilium }}
  {{- range list "encryption" "egressGateway" "hostFirewall" "gatewayAPI" "ingressController" }}
    {{- if eq (toString (get $.Values . | default dict).enabled) "true" }}
      {{- fail (printf "%s.enabled cannot be combined with besideCilium, because Cilium's nodes would not take part; turn it on after the migration" .) }}
    {{- end }}
  {{- end }}
  {{- if (.Values.services.mesh).enabled }}
    {{- fail "services.mesh.enabled cannot be combined with besideCilium; turn it on after the migration" }}
  {{- end }}
{{- else if not .Values.cleanup }}
  {{- if dig "spec" "template" "spec" "nodeSelector" "cilia.io/network" "" (lookup "apps/v1" "DaemonSet" .Release.Namespace "cilia-agent") }}
    {{- range (lookup "apps/v1" "DaemonSet" "" "").items }}
      {{- if and (eq (dig "metadata" "labels" "k8s-app" "" .) "cilium") (dig "status" "desiredNumberScheduled" 0 .) }}
        {{- fail "besideCilium must stay true while Cilium runs on a node; 'cilia migrate' shows the next step" }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- include "cilia.checkEncryption" (.Values.encryption | default dict) }}
