{{- if not .Values.cleanup }}
{{- $kinds := .Files.Get "files/kinds.yaml" | fromYaml }}
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "cilia.metadata" (list . "kubernetes") | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: cilia-kubernetes
  labels: {{- include "cilia.selector" "kubernetes" | nindent 4 }}
rules:
  # tests/kubernetes/installation/test_rbac.py shows that each verb is needed.
  - {apiGroups: [""], resources: [namespaces, pods], verbs: [list, watch]}
  # Before Cilia removes an object that is missing from a list, it confirms that with `get`.
  - {apiGroups: [""], resources: [nodes], verbs: [get, list, watch]}
  {{- toYaml $kinds.rules | nindent 2 }}
  - {apiGroups: [cilium.io], resources: [ciliumnodeconfigs], verbs: [list, watch]}
  - {apiGroups: [""], resources: [nodes, nodes/status], verbs: [patch]}
  - {apiGroups: [""], resources: [events], verbs: [create]}
  # Cilia's own policy, and its owner. A server-side apply names the object that it creates.
  - {apiGroups: [cilium.io], resources: [ciliumclusterwidenetworkpolicies], resourceNames: [cilia-control-plane], verbs: [create, patch, delete]}
  - {apiGroups: [rbac.authorization.k8s.io], resources: [clusterroles], resourceNames: [cilia-kubernetes], verbs: [get]}
  # RBAC cannot restrict `create` to resource names.
  - {apiGroups: [apiextensions.k8s.io], resources: [customresourcedefinitions], verbs: [create]}
  - apiGroups: [apiextensions.k8s.io]
    resources: [customresourcedefinitions]
    resourceNames: {{ toJson $kinds.definitions }}
    verbs: [get, update]
  - {apiGroups: [apiextensions.k8s.io], resources: [customresourcedefinitions], resourceNames: {{ toJson $kinds.optionalDefinitions }}, verbs: [get]}
  {{- if .Values.besideCilium }}
  - {apiGroups: [cilium.io], resources: [ciliumendpoints], verbs: [list, watch, create, update, delete]}
  - {apiGroups: [cilium.io], resources: [ciliumidentities], verbs: [list, watch, create]}
  - {apiGroups: [cilium.io], resources: [ciliumnodes], verbs: [list, watch, patch]}
  {{- end }}
  {{- if (.Values.unmanagedPods).restart }}
  - {apiGroups: [""], resources: [pods], verbs: [get]}
  - {apiGroups: [""], resources: [pods/eviction], verbs: [create]}
  {{- end }}
  {{- if has (dig "exports" false .Values.services.kubernetes.settings | toString | lower) (list "true" "1") }}
  - {apiGroups: [cilium.io], resources: {{ toJson $kinds.exported }}, verbs: [list, watch, create, update, delete]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: cilia-kubernetes
  labels: {{- include "cilia.selector" "kubernetes" | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cilia-kubernetes}
subjects: [{kind: ServiceAccount, name: cilia-kubernetes, namespace: {{ .Release.Namespace | quote }}}]
{{- end }}
