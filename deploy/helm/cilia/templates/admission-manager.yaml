{{- define "cilia.managerLimits" -}}
{{- $server := include (print .Template.BasePath "/server.yaml") . | splitList "\n---\n" | first | fromYaml }}
{{- $template := $server.spec.template.spec }}
{{- $components := keys .Values.services | sortAlpha }}
{{- /* Kubernetes or the manager sets these. None decides what a pod runs, mounts or may do. */}}
{{- $free := list "affinity" "nodeName" "nodeSelector" "tolerations" "topologySpreadConstraints" "schedulerName"
  "priority" "preemptionPolicy" "dnsPolicy" "restartPolicy" "serviceAccount" "imagePullSecrets" "imagePullPolicy"
  "resources" "ports" "apiVersion" "defaultMode" "expirationSeconds" "scheme" "successThreshold" "failureThreshold" -}}
matchConstraints:
  namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: {{ .Release.Namespace | quote }}}}
  resourceRules:
    - {apiGroups: [""], apiVersions: [v1], operations: [CREATE, UPDATE, DELETE], resources: [pods], scope: "*"}
    - {apiGroups: [apps], apiVersions: [v1], operations: [UPDATE], resources: [replicasets], scope: "*"}
    - {apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [configmaps, secrets], scope: "*"}
    - {apiGroups: [coordination.k8s.io], apiVersions: [v1], operations: [CREATE], resources: [leases], scope: "*"}
variables:
  - {name: action, expression: "request.operation + ' ' + request.resource.resource"}
  - {name: labels, expression: "dyn(oldObject == null ? object : oldObject).metadata.?labels.orValue({})"}
  - name: component
    expression: >-
      variables.labels[?'app.kubernetes.io/name'].orValue('') == 'cilia'
      ? variables.labels[?'app.kubernetes.io/component'].orValue('') : ''
  - {name: pod, expression: dyn(object).spec}
  - {name: free, expression: {{ toJson $free | toJson }}}
validations:
  - message: the manager may create only rescue pods
    expression: >-
      variables.action != 'CREATE pods' ||
      variables.component == 'rescue' && object.metadata.name.startsWith('cilia-rescue-')
  {{- /* The API server needs many seconds to compile all conditions as one expression. */}}
  {{- range include "cilia.equalsTemplate" (list "variables.pod" $template $free) | splitList "\n" | chunk 8 }}
  - message: a rescue pod must equal the chart's template of cilia-server
    expression: {{ printf "variables.action != 'CREATE pods' || %s" (join " && " .) | quote }}
  {{- end }}
  - message: the manager may change only one annotation of Cilia's pods and ReplicaSets
    expression: >-
      request.operation != 'UPDATE' || variables.component != '' && dyn(object).spec == dyn(oldObject).spec &&
      {{ include "cilia.changesOnly" (list "metadata" (list "annotations" "managedFields")) }} &&
      {{ include "cilia.changesOnly" (list "metadata.annotations" (list "cilia.io/servers" "deployment.kubernetes.io/desired-replicas")) }}
  - message: the manager may delete only the pods of the control plane
    expression: >-
      request.operation != 'DELETE' ||
      variables.component in {{ concat (list "control-plane" "rescue" "server") $components | toJson }}
  # Kubernetes would fill a Secret of another type with the token of any account in the namespace.
  - message: the manager may create only its own Secrets, of the type Opaque
    expression: >-
      variables.action != 'CREATE secrets' || dyn(object).type == 'Opaque' && object.metadata.name.matches(
      '^cilia-({{ concat (include "cilia.issuerSecrets" . | fromJsonArray) (list "saved" "saved-[ab][0-9]+") | join "|" }})$')
  - message: the manager may create only the ConfigMap cilia-servers
    expression: variables.action != 'CREATE configmaps' || object.metadata.name == 'cilia-servers'
  - message: the manager may create only the Lease cilia-manager
    expression: variables.action != 'CREATE leases' || object.metadata.name == 'cilia-manager'
{{- end }}
{{- if not .Values.cleanup }}
# RBAC cannot say which pod the manager may create, or which field it may patch. Either would
# otherwise give its token root on every node.
{{ include "cilia.accountPolicy" (dict "root" . "name" "manager" "account" "cilia-issuer" "spec" (include "cilia.managerLimits" .)) }}
{{- end }}
