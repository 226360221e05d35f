{{- /* These names become part of etcd's --initial-cluster, which has no way to quote them. */}}
{{- range .Values.controlPlane }}
  {{- if not (regexMatch `^[\w.-]+$` .name) }}
    {{- fail (printf "controlPlane: %q is not the name of a Kubernetes node" .name) }}
  {{- end }}
{{- end }}
{{- range list "nodeSelector" "affinity" }}
  {{- if and $.Values.controlPlane (get $.Values .) }}
    {{- fail (printf "%s cannot be combined with controlPlane, which already names the nodes; remove one of them" .) }}
  {{- end }}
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
{{- /*
admission.yaml enforces the following rules under every tool. Helm also checks them for a pinned installation,
because the first upgrade from an older chart changes the pods before that policy exists.
*/}}
{{- with and (not .Values.cleanup) (lookup "apps/v1" "DaemonSet" .Release.Namespace "cilia-etcd") }}
  {{- $cluster := dig "metadata" "annotations" "cilia.io/cluster" $.Values.cluster . }}
  {{- if ne $cluster $.Values.cluster }}
    {{- fail (printf "cluster: cannot rename the cluster from %s to %s after the installation; keep the old name" $cluster $.Values.cluster) }}
  {{- end }}
  {{- $was := dig "metadata" "annotations" "cilia.io/members" "" . }}
  {{- $peers := include "cilia.peers" $ }}
  {{- $secret := lookup "v1" "Secret" $.Release.Namespace "cilia-etcd-members" }}
  {{- if not (has $peers (list "" $was (dig "metadata" "annotations" "cilia.io/restored-members" "" $secret))) }}
    {{- $refusal := printf "controlPlane: cannot change etcd's members from %s to %s" $was $peers }}
    {{- $record := dig "data" "members" "" $secret }}
    {{- if not $record }}
      {{- fail (printf "%s: the Secret cilia-etcd-members does not list the current members yet; first upgrade without this change" $refusal) }}
    {{- end }}
    {{- $members := b64dec $record | splitList "\n" }}
    {{- $staying := 0 }}
    {{- range splitList "," $peers }}
      {{- if has (splitList "=" . | last) $members }}{{ $staying = add1 $staying }}{{ end }}
    {{- end }}
    {{- if le (mul 2 $staying) (len $members) }}
      {{- fail (printf "%s: a majority of the current members must stay; otherwise use 'cilia backup' and 'cilia restore --control-plane'" $refusal) }}
    {{- end }}
  {{- end }}
{{- end }}
