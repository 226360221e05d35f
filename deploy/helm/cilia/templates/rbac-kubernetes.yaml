{{- if not .Values.cleanup }}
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
  - {apiGroups: [""], resources: [namespaces, nodes, pods, services], verbs: [get, list, watch]}
  - {apiGroups: [""], resources: [nodes, nodes/status, services/status], verbs: [patch, update]}
  - {apiGroups: ["", events.k8s.io], resources: [events], verbs: [create, patch]}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [get, list, watch]}
  - {apiGroups: [networking.k8s.io], resources: [networkpolicies], verbs: [get, list, watch]}
  - {apiGroups: [apiextensions.k8s.io], resources: [customresourcedefinitions], verbs: [get, list, watch, create, update, patch]}
  - {apiGroups: [cilium.io], resources: ["*"], verbs: [get, list, watch, create, update, patch, delete]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: cilia-kubernetes
  labels: {{- include "cilia.selector" "kubernetes" | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cilia-kubernetes}
subjects: [{kind: ServiceAccount, name: cilia-kubernetes, namespace: {{ .Release.Namespace }}}]
{{- end }}
