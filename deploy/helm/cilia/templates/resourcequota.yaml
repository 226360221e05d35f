{{- if ne .Release.Namespace "kube-system" }}
# Outside kube-system, GKE admits pods of these priority classes only if a quota covers them.
# The quota only has to exist, so its limit is beyond the size of any cluster.
apiVersion: v1
kind: ResourceQuota
metadata: {{- include "cilia.metadata" (list . "critical-pods") | nindent 2 }}
spec:
  hard: {pods: 1M}
  scopeSelector:
    matchExpressions:
      - {scopeName: PriorityClass, operator: In, values: [system-node-critical, system-cluster-critical]}
{{- end }}
