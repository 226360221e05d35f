{{- define "cilia.kubernetesLimits" -}}
matchConstraints:
  resourceRules:
    - {apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [nodes, nodes/status], scope: "*"}
    - {apiGroups: [apiextensions.k8s.io], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [customresourcedefinitions], scope: "*"}
validations:
  - message: the kubernetes component may change only Cilia's taint and the condition NetworkUnavailable of a Node
    expression: >-
      request.resource.resource != 'nodes' ||
      {{ include "cilia.changesOnly" (list "metadata" (list "managedFields")) }} &&
      {{ include "cilia.changesOnly" (list "spec" (list "taints")) }} &&
      {{ include "cilia.changesOnly" (list "status" (list "conditions")) }} &&
      dyn(object).spec.?taints.orValue([]).filter(t, t.key != 'node.cilium.io/agent-not-ready') ==
      dyn(oldObject).spec.?taints.orValue([]).filter(t, t.key != 'node.cilium.io/agent-not-ready') &&
      dyn(object).status.?conditions.orValue([]).filter(c, c.type != 'NetworkUnavailable') ==
      dyn(oldObject).status.?conditions.orValue([]).filter(c, c.type != 'NetworkUnavailable')
  - message: the kubernetes component may define only kinds of cilium.io, without a conversion webhook
    expression: >-
      request.resource.resource != 'customresourcedefinitions' ||
      dyn(object).spec.group == 'cilium.io' && dyn(object).spec.?conversion.?strategy.orValue('None') == 'None'
{{- end }}
{{- if not .Values.cleanup }}
# With a Node's labels, taints or addresses, this token could draw any pod and its Secrets to a node.
{{ include "cilia.accountPolicy" (dict "root" . "name" "kubernetes" "account" "cilia-kubernetes" "spec" (include "cilia.kubernetesLimits" .)) }}
{{- end }}
