{{- range list "controlPlane" "apiServers" }}
  {{- $_ := required (printf "%s is empty: name them, or have 'cilia install' find them" .) (first (get $.Values .)) }}
{{- end }}
{{- if not (or .Values.ipam.ipv4 .Values.ipam.ipv6) }}
  {{- fail "ipam.ipv4 and ipam.ipv6 are both empty: pods need an address" }}
{{- end }}
{{- /* Members that start under another list form a second cluster, with an empty store. */}}
{{- with and (not .Values.cleanup) (lookup "apps/v1" "DaemonSet" .Release.Namespace "cilia-etcd") }}
  {{- $was := dig "metadata" "annotations" "cilia.io/members" "" . }}
  {{- if ne $was (include "cilia.peers" $) }}
    {{- fail (printf "controlPlane: etcd's members are %s, and can't become %s" $was (include "cilia.peers" $)) }}
  {{- end }}
{{- end }}
