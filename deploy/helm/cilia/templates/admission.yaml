{{- if not .Values.cleanup }}
# Refuses changes that would cut Cilia off from its data, whichever tool applies the chart. All objects that
# depend on such a change have the annotations of cilia.guarded, so they are refused together.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: cilia
  labels: {{- include "cilia.selector" "admission" | nindent 4 }}
spec:
  # The manager records the running cluster in the annotations of this Secret.
  paramKind: {apiVersion: v1, kind: Secret}
  matchConstraints:
    namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: {{ .Release.Namespace | quote }}}}
    objectSelector: {matchLabels: {app.kubernetes.io/name: cilia}}
    resourceRules:
      - {apiGroups: [apps], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [daemonsets, deployments], scope: "*"}
      - {apiGroups: [""], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [configmaps, serviceaccounts, services], scope: "*"}
  matchConditions:
    - name: guarded
      expression: object.metadata.?annotations['cilia.io/placement'].hasValue()
  variables:
    - name: cluster
      expression: object.metadata.annotations['cilia.io/cluster']
    - name: placement
      expression: object.metadata.annotations['cilia.io/placement']
    - name: oldPlacement
      expression: "oldObject == null ? '' : oldObject.metadata.?annotations['cilia.io/placement'].orValue('')"
    - name: runningCluster
      expression: params.metadata.?annotations['cilia.io/cluster'].orValue(variables.cluster)
  validations:
    - expression: variables.cluster == variables.runningCluster
      messageExpression: >-
        'cluster: cannot rename the cluster from %s to %s after the installation; keep the old name'
        .format([variables.runningCluster, variables.cluster])
    # A pinned revision of release 0.4 would start etcd on nodes that may not have its data.
    - expression: variables.placement == 'automatic' || variables.placement == variables.oldPlacement
      message: "controlPlane: cannot pin the control plane of this installation; roll back to a revision without this value"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: cilia
  labels: {{- include "cilia.selector" "admission" | nindent 4 }}
spec:
  policyName: cilia
  validationActions: [Deny]
  # Without the Secret, etcd has not started yet, and has no data to lose.
  paramRef: {name: cilia-etcd-members, namespace: {{ .Release.Namespace | quote }}, parameterNotFoundAction: Allow}
{{- end }}
