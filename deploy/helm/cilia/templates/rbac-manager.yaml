{{- if not .Values.cleanup }}
# The permissions that the manager needs in addition to those of a certificate issuer.
# admission-manager.yaml limits what it may create, patch and delete.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "cilia.metadata" (list . "manager") | nindent 2 }}
rules:
  # RBAC cannot restrict `create` to resource names.
  - {apiGroups: [""], resources: [configmaps], verbs: [create]}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [cilia-servers], verbs: [get, list, watch, update]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [cilia-manager], verbs: [get, update]}
  # It annotates pods, starts rescue pods, and deletes its own pods on unreachable nodes.
  - {apiGroups: [""], resources: [pods], verbs: [list, watch, patch, create, delete]}
  - {apiGroups: [apps], resources: [deployments], verbs: [list, watch]}
  - {apiGroups: [apps], resources: [deployments], resourceNames: [cilia-server], verbs: [get]}
  # It corrects an annotation with which Kubernetes would never finish a rollout.
  - {apiGroups: [apps], resources: [replicasets], verbs: [list, watch, patch]}
  - apiGroups: [apps]
    resources: [deployments/scale]
    verbs: [patch]
    resourceNames:
      {{- range concat (list "control-plane" "server") (keys .Values.services | sortAlpha) }}
      - cilia-{{ . }}
      {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "cilia.metadata" (list . "manager") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: cilia-manager}
subjects: [{kind: ServiceAccount, name: cilia-issuer, namespace: {{ .Release.Namespace | quote }}}]
{{- end }}
