{{- if not .Values.cleanup }}
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "cilia.metadata" (list . "issuer") | nindent 2 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: cilia-issuer
  labels: {{- include "cilia.selector" "issuer" | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get, list, watch]}
  - {apiGroups: [authentication.k8s.io], resources: [tokenreviews], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: cilia-issuer
  labels: {{- include "cilia.selector" "issuer" | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cilia-issuer}
subjects: [{kind: ServiceAccount, name: cilia-issuer, namespace: {{ .Release.Namespace | quote }}}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "cilia.metadata" (list . "issuer") | nindent 2 }}
rules:
  # RBAC cannot restrict `create` to resource names; admission-manager.yaml does.
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, update]
    resourceNames:
      {{- range include "cilia.issuerSecrets" . | fromJsonArray }}
      - cilia-{{ . }}
      {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "cilia.metadata" (list . "issuer") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: cilia-issuer}
subjects: [{kind: ServiceAccount, name: cilia-issuer, namespace: {{ .Release.Namespace | quote }}}]
{{- end }}
