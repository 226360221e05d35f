{{- if and (ne .Release.Namespace "kube-system") (not .Values.cleanup) }}
# Outside kube-system, service accounts share the API server's priority level workload-low with all
# tenants. These give Cilia the levels that it would have in kube-system.
{{- $subjects := list }}
{{- range list "cilia-issuer" "cilia-kubernetes" }}
{{- $subjects = append $subjects (dict "kind" "ServiceAccount" "serviceAccount" (dict "name" . "namespace" $.Release.Namespace)) }}
{{- end }}
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: FlowSchema
metadata:
  name: cilia-leader-election
  labels: {{- include "cilia.selector" "kubernetes" | nindent 4 }}
spec:
  priorityLevelConfiguration: {name: leader-election}
  matchingPrecedence: 200
  distinguisherMethod: {type: ByUser}
  rules:
    - subjects: {{ toJson $subjects }}
      resourceRules:
        - apiGroups: [coordination.k8s.io]
          resources: [leases]
          verbs: [get, create, update]
          namespaces: [{{ .Release.Namespace | quote }}]
---
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: FlowSchema
metadata:
  name: cilia
  labels: {{- include "cilia.selector" "kubernetes" | nindent 4 }}
spec:
  priorityLevelConfiguration: {name: workload-high}
  matchingPrecedence: 900
  distinguisherMethod: {type: ByUser}
  rules:
    - subjects: {{ toJson $subjects }}
      resourceRules: [{apiGroups: ["*"], resources: ["*"], verbs: ["*"], namespaces: ["*"], clusterScope: true}]
      nonResourceRules: [{nonResourceURLs: ["*"], verbs: [get]}]
{{- end }}
