{{/* Spec fields shared by the control plane's pods. */}}
{{- define "cilia.controlPod" -}}
{{ include "cilia.pod" . }}
{{ include "cilia.nodeSelector" .Values.nodeSelector }}
priorityClassName: system-cluster-critical
securityContext:
  runAsUser: 65534
  runAsGroup: 65534
  fsGroup: 65534
  seccompProfile: {type: RuntimeDefault}
{{- $role := dict "key" "node-role.kubernetes.io/control-plane" "operator" "Exists" }}
{{- $term := dict "weight" 100 "preference" (dict "matchExpressions" (list $role)) }}
{{- $default := dict "nodeAffinity" (dict "preferredDuringSchedulingIgnoredDuringExecution" (list $term)) }}
affinity: {{ mergeOverwrite $default (.Values.affinity | default dict) | toJson }}
# The pods' host ports already keep two replicas off the same node.
topologySpreadConstraints:
  - topologyKey: topology.kubernetes.io/zone
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway
    labelSelector: {matchLabels: {app.kubernetes.io/name: cilia}}
    matchLabelKeys: [app.kubernetes.io/component]
{{- end }}

{{/* A pod's node selector; takes the user's selector, or nil. */}}
{{- define "cilia.nodeSelector" -}}
nodeSelector: {{ merge (dict) (. | default dict) (dict "kubernetes.io/os" "linux") | toJson }}
{{- end }}

{{/*
Tolerations of the control plane, as JSON. By default Kubernetes waits five minutes before it replaces the
pods of an unreachable node. The first matching toleration applies, so the short one comes first.
*/}}
{{- define "cilia.controlTolerations" -}}
{{- $all := .Values.tolerations }}
{{- if not (contains "node.kubernetes.io/unreachable" (toJson $all)) }}
  {{- $unreachable := dict "key" "node.kubernetes.io/unreachable" "operator" "Exists" "effect" "NoExecute" "tolerationSeconds" 15 }}
  {{- $all = prepend ($all | default list) $unreachable }}
{{- end }}
{{- toJson $all }}
{{- end }}

{{/* Volume with the servers' addresses. It is optional, because the manager creates the ConfigMap later. */}}
{{- define "cilia.serversVolume" -}}
- {name: servers, configMap: {name: cilia-servers, optional: true}}
{{- end }}

{{/* Mount of cilia.serversVolume. */}}
{{- define "cilia.serversMount" -}}
- {name: servers, mountPath: /servers, readOnly: true}
{{- end }}

{{/* Not empty if the components run in one process. */}}
{{- define "cilia.isSingleProcess" -}}
{{- if ne (toString (.Values.singleProcess).enabled) "false" }}true{{ end }}
{{- end }}

{{/* Annotations of each object that depends on the cluster's name or on etcd's data; admission.yaml checks them. */}}
{{- define "cilia.guarded" -}}
cilia.io/cluster: {{ .Values.cluster | quote }}
cilia.io/placement: automatic
{{- end }}
