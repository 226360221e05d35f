{{- if not .Values.cleanup }}
# The Secrets of the saved state. The Role cilia-issuer permits their creation.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "cilia.metadata" (list . "saved") | nindent 2 }}
rules:
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, update]
    resourceNames:
      - cilia-saved
      {{- range until 32 }}
      - cilia-saved-a{{ . }}
      - cilia-saved-b{{ . }}
      {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "cilia.metadata" (list . "saved") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: cilia-saved}
subjects: [{kind: ServiceAccount, name: cilia-issuer, namespace: {{ .Release.Namespace | quote }}}]
{{- end }}
