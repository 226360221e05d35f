{{/* Labels that select a component's pods; takes its name. */}}
{{- define "cilia.selector" -}}
app.kubernetes.io/name: cilia
app.kubernetes.io/component: {{ . }}
{{- end }}

{{/* Metadata of a component's objects; takes (list $ component). */}}
{{- define "cilia.metadata" -}}
name: cilia-{{ last . }}
namespace: {{ (first .).Release.Namespace | quote }}
labels: {{- include "cilia.selector" (last .) | nindent 2 }}
{{- end }}

{{/* Metadata of a component's pods; takes (list $ component annotations). */}}
{{- define "cilia.podMetadata" -}}
{{- $values := (first .).Values }}
{{- $component := index . 1 }}
{{- $group := get (dict "agent" $values.agent "proxy" $values.envoy) $component | default dict }}
{{- $annotations := merge (dict) ($group.podAnnotations | default dict) ($values.podAnnotations | default dict) (last .) }}
{{- if not (or $values.controlPlane (has $component (list "agent" "bgp" "cleanup" "dns" "proxy"))) }}
  {{- /* Otherwise the pod's local volumes keep the autoscaler from removing its node. */}}
  {{- $annotations = merge $annotations (dict "cluster-autoscaler.kubernetes.io/safe-to-evict" "true") }}
{{- end }}
{{- $selector := include "cilia.selector" $component | fromYaml -}}
labels: {{ merge $selector ($group.podLabels | default dict) ($values.podLabels | default dict) | toJson }}
{{- with $annotations }}
annotations: {{ toJson . }}
{{- end }}
{{- end }}

{{/* Further items of a YAML list; takes a list, or nil. */}}
{{- define "cilia.items" -}}
{{- range . }}
- {{ toJson . }}
{{- end }}
{{- end }}

{{/* A container's image; takes (list $ stage). */}}
{{- define "cilia.image" -}}
{{- $image := get (first .).Values.images (last .) }}
{{- if not (contains ":" (base $image)) }}{{ $image = printf "%s:%s" $image (first .).Chart.AppVersion }}{{ end }}
{{- with get ((first .).Values.images.digests | default dict) (last .) }}
  {{- if contains "@" $image }}
    {{- fail (printf "images.digests.%s: the image %s already has a digest; remove one of them" (last $) $image) }}
  {{- end }}
  {{- $image = printf "%s@%s" $image . }}
{{- end -}}
image: {{ quote $image }}
imagePullPolicy: {{ (first .).Values.images.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{/* Spec fields shared by all of Cilia's pods, which must run before the pod network works. */}}
{{- define "cilia.pod" -}}
hostNetwork: true
enableServiceLinks: false
{{- with .Values.images.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Security context of a container; takes the list of its capabilities. */}}
{{- define "cilia.confined" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: {drop: [ALL], add: {{ toJson . }}}
{{- end }}

{{/* Nodes of etcd's members, as JSON. */}}
{{- define "cilia.members" -}}
{{- $nodes := .Values.controlPlane | default list }}
{{- slice $nodes 0 (ternary 3 (min 1 (len $nodes)) (ge (len $nodes) 3)) | default list | toJson }}
{{- end }}

{{/* etcd's members in the format of --initial-cluster. */}}
{{- define "cilia.peers" -}}
{{- $all := list }}
{{- range include "cilia.members" . | fromJsonArray }}
  {{- $all = append $all (printf "%s=https://%s:%d" .name .address (int $.Values.ports.etcdPeers)) }}
{{- end }}
{{- sortAlpha $all | join "," }}
{{- end }}

{{/* Comma-separated addresses of nodes; takes (list nodes prefix port). */}}
{{- define "cilia.addresses" -}}
{{- $all := list }}
{{- range first . }}{{ $all = append $all (printf "%s%s:%d" (index $ 1) .address (int (last $))) }}{{ end }}
{{- join "," $all }}
{{- end }}

{{/* Settings of every component that connects to NATS, as JSON. */}}
{{- define "cilia.busSettings" -}}
{{- $urls := include "cilia.addresses" (list .Values.controlPlane "nats://" .Values.ports.nats) }}
{{- $servers := ternary (dict "nats.servers_file" "/servers/servers.json") (dict "nats.urls" $urls) (empty $urls) }}
{{- merge (dict "cluster" .Values.cluster "nats.tls" "/tls") $servers | toJson }}
{{- end }}

{{/* Comma-separated endpoints of etcd. */}}
{{- define "cilia.etcdEndpoints" -}}
{{ include "cilia.addresses" (list (include "cilia.members" . | fromJsonArray) "" .Values.ports.etcd) }}
{{- end }}

{{/*
Probes of a component; takes (list $ port). /healthz fails while NATS or etcd is down, and a restart would not fix
that. The liveness probe therefore only needs a responsive event loop. It uses /livez if /metrics may need TLS, and
otherwise /metrics, because the images of older releases have no /livez.
*/}}
{{- define "cilia.probes" -}}
{{- $values := (first .).Values }}
{{- $own := toJson (list $values.settings $values.agent.settings $values.services) }}
{{- $hasTls := or (include "cilia.metricsSecret" (first .)) (regexMatch "telemetry[._]certificate_file" $own) -}}
ports: [{name: metrics, containerPort: {{ last . }}}]
readinessProbe: {httpGet: {path: /healthz, port: metrics}, periodSeconds: 3, timeoutSeconds: 3, failureThreshold: 5}
livenessProbe: {httpGet: {path: {{ if $hasTls }}/livez{{ else }}/metrics{{ end }}, port: metrics}, periodSeconds: 30, timeoutSeconds: 10, failureThreshold: 6}
{{- end }}
