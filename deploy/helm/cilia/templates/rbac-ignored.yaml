{{- if not .Values.cleanup }}
# `cilia status` names the objects of these groups that Cilia ignores, also those of kinds that it does not know.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: cilia-ignored-objects
  labels: {{- include "cilia.selector" "kubernetes" | nindent 4 }}
rules:
  - {apiGroups: [cilium.io, policy.networking.k8s.io], resources: ["*"], verbs: [list]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: cilia-ignored-objects
  labels: {{- include "cilia.selector" "kubernetes" | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cilia-ignored-objects}
subjects: [{kind: ServiceAccount, name: cilia-kubernetes, namespace: {{ .Release.Namespace | quote }}}]
{{- end }}
