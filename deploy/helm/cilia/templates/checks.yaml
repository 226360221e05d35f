{{- range list "controlPlane" "apiServers" }}
  {{- $_ := required (printf "%s is empty: name them, or have 'cilia install' find them" .) (first (get $.Values .)) }}
{{- end }}
{{- if not (or .Values.ipam.ipv4 .Values.ipam.ipv6) }}
  {{- fail "ipam.ipv4 and ipam.ipv6 are both empty: pods need an address" }}
{{- end }}
{{- include "cilia.checkEncryption" (.Values.encryption | default dict) }}
{{- /* New members join through the old ones, so a majority must stay, unless `cilia restore` has prepared them. */}}
{{- with and (not .Values.cleanup) (lookup "apps/v1" "DaemonSet" .Release.Namespace "cilia-etcd") }}
  {{- $cluster := dig "metadata" "annotations" "cilia.io/cluster" $.Values.cluster . }}
  {{- if ne $cluster $.Values.cluster }}
    {{- fail (printf "cluster: the name is %s, and can't become %s" $cluster $.Values.cluster) }}
  {{- end }}
  {{- $was := dig "metadata" "annotations" "cilia.io/members" "" . }}
  {{- $peers := include "cilia.peers" $ }}
  {{- if not (has $peers (list $was (dig "metadata" "annotations" "cilia.io/restored-members" "" .))) }}
    {{- $refusal := printf "controlPlane: etcd's members are %s, and can't become %s" $was $peers }}
    {{- $record := lookup "v1" "Secret" $.Release.Namespace "cilia-etcd-members" | dig "data" "members" "" }}
    {{- if not $record }}
      {{- fail (printf "%s: they are not recorded yet; first upgrade without this change" $refusal) }}
    {{- end }}
    {{- $members := b64dec $record | splitList "\n" }}
    {{- $staying := 0 }}
    {{- range splitList "," $peers }}
      {{- if has (splitList "=" . | last) $members }}{{ $staying = add1 $staying }}{{ end }}
    {{- end }}
    {{- if le (mul 2 $staying) (len $members) }}
      {{- fail (printf "%s: a majority must stay; otherwise use 'cilia backup' and 'cilia restore --control-plane'" $refusal) }}
    {{- end }}
  {{- end }}
{{- end }}
