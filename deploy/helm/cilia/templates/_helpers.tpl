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
{{- if not (has $component (list "agent" "bgp" "cleanup" "dns" "proxy")) }}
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

{{/* Settings of every component that connects to NATS, as JSON. */}}
{{- define "cilia.busSettings" -}}
{{- dict "cluster" .Values.cluster "nats.tls" "/tls" "nats.servers_file" "/servers/servers.json" | toJson }}
{{- end }}

{{/*
Probes of a component; takes its port. /healthz fails while NATS or etcd is down, and a restart would not fix
that. The liveness probe therefore uses /livez, which only needs a responsive event loop.
*/}}
{{- define "cilia.probes" -}}
ports: [{name: metrics, containerPort: {{ . }}}]
readinessProbe: {httpGet: {path: /healthz, port: metrics}, periodSeconds: 3, timeoutSeconds: 3, failureThreshold: 5}
livenessProbe: {httpGet: {path: /livez, port: metrics}, periodSeconds: 30, timeoutSeconds: 10, failureThreshold: 6}
{{- end }}
