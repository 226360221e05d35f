{{- $namespace := include "cilia.gatewayNamespace" . }}
{{- if and $namespace (not .Values.cleanup) }}
{{- $kinds := .Files.Get "files/kinds.yaml" | fromYaml }}
# Only Cilia may create pods here, because such a pod can get any gateway's identity and keys.
apiVersion: v1
kind: Namespace
metadata:
  name: {{ quote $namespace }}
  labels: {{- include "cilia.selector" "gateways" | nindent 4 }}
    pod-security.kubernetes.io/enforce: restricted
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: cilia-gateways
  namespace: {{ quote $namespace }}
  labels: {{- include "cilia.selector" "kubernetes" | nindent 4 }}
rules:
  - {apiGroups: [apps], resources: [deployments], verbs: [get, list, watch, create, update, delete]}
  - {apiGroups: [policy], resources: [poddisruptionbudgets], verbs: [get, list, watch, create, update, delete]}
  - {apiGroups: [""], resources: [pods/eviction], verbs: [create]}
---
# Any tenant can create a Gateway, so its pods must not displace others.
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: cilia-gateway
  labels: {{- include "cilia.selector" "gateways" | nindent 4 }}
value: 1000000000
preemptionPolicy: Never
description: Keeps the replicas of Cilia's gateways from being preempted or evicted before their backends.
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: cilia-gateways
  namespace: {{ quote $namespace }}
  labels: {{- include "cilia.selector" "kubernetes" | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: cilia-gateways}
subjects: [{kind: ServiceAccount, name: cilia-kubernetes, namespace: {{ .Release.Namespace | quote }}}]
{{- range $name, $values := dict "cilia-gateway-api" .Values.gatewayAPI "cilia-ingress" .Values.ingressController }}
{{- if ($values).enabled }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}
  labels: {{- include "cilia.selector" "kubernetes" | nindent 4 }}
rules:
  {{- if eq $name "cilia-ingress" }}
  {{- toYaml $kinds.ingress | nindent 2 }}
  - {apiGroups: [networking.k8s.io], resources: [ingressclasses], verbs: [create]}
  - {apiGroups: [networking.k8s.io], resources: [ingressclasses], resourceNames: [cilium], verbs: [patch]}
  {{- else }}
  {{- toYaml $kinds.gateway | nindent 2 }}
  - {apiGroups: [apiextensions.k8s.io], resources: [customresourcedefinitions], resourceNames: {{ toJson $kinds.gatewayDefinitions }}, verbs: [get]}
  - {apiGroups: [apiextensions.k8s.io], resources: [customresourcedefinitions], resourceNames: [ciliumgatewayclassconfigs.cilium.io], verbs: [update]}
  {{- if ne (toString ($values.gatewayClass).create) "false" }}
  - {apiGroups: [gateway.networking.k8s.io], resources: [gatewayclasses], verbs: [create]}
  {{- end }}
  {{- end }}
  # This role owns the class `cilium`.
  - {apiGroups: [rbac.authorization.k8s.io], resources: [clusterroles], resourceNames: [{{ $name }}], verbs: [get]}
  # Certificates can be in any namespace. Cilia reads only the Secrets that gateways name.
  - {apiGroups: [""], resources: [secrets], verbs: [get, list, watch]}
  - {apiGroups: [""], resources: [services], verbs: [create, update, delete]}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [create, update, delete]}
  # The placeholder endpoint of a Service that Cilium has created.
  - {apiGroups: [""], resources: [endpoints], verbs: [get, delete]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name }}
  labels: {{- include "cilia.selector" "kubernetes" | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $name }}}
subjects: [{kind: ServiceAccount, name: cilia-kubernetes, namespace: {{ $.Release.Namespace | quote }}}]
{{- end }}
{{- end }}
{{- end }}
