{{- range $name := list "pyxdp-gossip" "pyxdp-gossip-janitor" }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "pyxdp-gossip.metadata" (list $ $name) | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  {{- include "pyxdp-gossip.clusterMetadata" (list $ $name) | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ $.Release.Namespace }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "pyxdp-gossip.metadata" (list $ $name) | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ $.Release.Namespace }}}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  {{- include "pyxdp-gossip.clusterMetadata" (list . "pyxdp-gossip") | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [services], verbs: [list, watch]}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
  - {apiGroups: [""], resources: [events], verbs: [create]}
  - {apiGroups: [""], resources: [nodes], verbs: [get, list, watch, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "pyxdp-gossip.metadata" (list . "pyxdp-gossip") | nindent 2 }}
rules:
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create, patch]}
  - {apiGroups: [""], resources: [secrets], resourceNames: [pyxdp-gossip], verbs: [list, watch, patch]}
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  - {apiGroups: [apps], resources: [daemonsets], resourceNames: [pyxdp-gossip], verbs: [get]}
  - {apiGroups: [""], resources: [pods], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  {{- include "pyxdp-gossip.clusterMetadata" (list . "pyxdp-gossip-janitor") | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [list, watch, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "pyxdp-gossip.metadata" (list . "pyxdp-gossip-janitor") | nindent 2 }}
rules:
  - {apiGroups: [apps], resources: [daemonsets], resourceNames: [pyxdp-gossip], verbs: [get, delete]}
  - {apiGroups: [batch], resources: [jobs], resourceNames: [pyxdp-gossip-uninstall], verbs: [get]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [list, watch, patch]}
---
# RBAC cannot limit a pod to its own node, to one label, or to creating one Secret. This policy does.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  {{- include "pyxdp-gossip.clusterMetadata" (list . "pyxdp-gossip") | nindent 2 }}
spec:
  matchConstraints:
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], resources: [nodes], operations: [UPDATE]}
      - {apiGroups: [coordination.k8s.io], apiVersions: [v1], resources: [leases], operations: [CREATE, UPDATE]}
      - {apiGroups: [""], apiVersions: [v1], resources: [secrets], operations: [CREATE]}
  matchConditions:
    - name: by-pyxdp-gossip
      expression: >-
        request.userInfo.username in [
          'system:serviceaccount:{{ .Release.Namespace }}:pyxdp-gossip',
          'system:serviceaccount:{{ .Release.Namespace }}:pyxdp-gossip-janitor']
  variables:
    - {name: labels, expression: "object.metadata.?labels.orValue({})"}
    - {name: oldLabels, expression: "oldObject.metadata.?labels.orValue({})"}
    - {name: annotations, expression: "object.metadata.?annotations.orValue({})"}
    - {name: oldAnnotations, expression: "oldObject.metadata.?annotations.orValue({})"}
  validations:
    - message: an agent may only change its own node and lease, and the janitor may only remove the label
      expression: >-
        request.kind.kind == 'Secret' || (
          request.userInfo.username.endsWith('-janitor') ? !('pyxdp-gossip/ready' in variables.labels) :
          request.userInfo.extra[?'authentication.kubernetes.io/node-name'].orValue([]) == [request.name])
    - message: an agent may only create the Secret pyxdp-gossip
      expression: request.kind.kind != 'Secret' || (request.name == 'pyxdp-gossip' && object.type == 'Opaque')
    - message: only the label pyxdp-gossip/ready and the annotation pyxdp-gossip/boot-id may change
      expression: >-
        request.kind.kind != 'Node' || (
          object.?spec == oldObject.?spec &&
          object.metadata.?finalizers == oldObject.metadata.?finalizers &&
          object.metadata.?ownerReferences == oldObject.metadata.?ownerReferences &&
          variables.labels.all(k, k == 'pyxdp-gossip/ready' || variables.labels[?k] == variables.oldLabels[?k]) &&
          variables.oldLabels.all(k, k == 'pyxdp-gossip/ready' || k in variables.labels) &&
          variables.annotations.all(k, k == 'pyxdp-gossip/boot-id' || variables.annotations[?k] == variables.oldAnnotations[?k]) &&
          variables.oldAnnotations.all(k, k == 'pyxdp-gossip/boot-id' || k in variables.annotations))
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  {{- include "pyxdp-gossip.clusterMetadata" (list . "pyxdp-gossip") | nindent 2 }}
spec:
  policyName: pyxdp-gossip
  validationActions: [Deny]
