# `make manifest` generates this file from the chart.
# Replace YOUR-IMAGE before you apply it.
apiVersion: v1
kind: Namespace
metadata:
  name: pyxdp-gossip
  labels:
    pod-security.kubernetes.io/enforce: privileged
---
# Source: pyxdp-gossip/templates/permissions.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  namespace: pyxdp-gossip
  name: pyxdp-gossip
  labels:
    app.kubernetes.io/name: pyxdp-gossip
    app.kubernetes.io/instance: "pyxdp-gossip"
    app.kubernetes.io/version: "0.8.0"
---
# Source: pyxdp-gossip/templates/permissions.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  namespace: pyxdp-gossip
  name: pyxdp-gossip-janitor
  labels:
    app.kubernetes.io/name: pyxdp-gossip
    app.kubernetes.io/instance: "pyxdp-gossip"
    app.kubernetes.io/version: "0.8.0"
---
# Source: pyxdp-gossip/templates/agent.yaml
# The first agent writes a random key into this Secret, so the key is in no manifest or Helm release.
apiVersion: v1
kind: Secret
metadata:
  namespace: pyxdp-gossip
  name: pyxdp-gossip
  labels:
    app.kubernetes.io/name: pyxdp-gossip
    app.kubernetes.io/instance: "pyxdp-gossip"
    app.kubernetes.io/version: "0.8.0"
---
# Source: pyxdp-gossip/templates/agent.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  namespace: pyxdp-gossip
  name: pyxdp-gossip
  labels:
    app.kubernetes.io/name: pyxdp-gossip
    app.kubernetes.io/instance: "pyxdp-gossip"
    app.kubernetes.io/version: "0.8.0"
data:
  settings.toml: ""
---
# Source: pyxdp-gossip/templates/permissions.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: pyxdp-gossip
  labels:
    app.kubernetes.io/name: pyxdp-gossip
    app.kubernetes.io/instance: "pyxdp-gossip"
    app.kubernetes.io/version: "0.8.0"
rules:
  - {apiGroups: [""], resources: [services], verbs: [list, watch]}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
  - {apiGroups: [""], resources: [events], verbs: [create]}
  - {apiGroups: [""], resources: [nodes], verbs: [get, list, watch, patch]}
---
# Source: pyxdp-gossip/templates/permissions.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: pyxdp-gossip-janitor
  labels:
    app.kubernetes.io/name: pyxdp-gossip
    app.kubernetes.io/instance: "pyxdp-gossip"
    app.kubernetes.io/version: "0.8.0"
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [list, watch, patch]}
---
# Source: pyxdp-gossip/templates/permissions.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: pyxdp-gossip
  labels:
    app.kubernetes.io/name: pyxdp-gossip
    app.kubernetes.io/instance: "pyxdp-gossip"
    app.kubernetes.io/version: "0.8.0"
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: pyxdp-gossip}
subjects:
  - {kind: ServiceAccount, name: pyxdp-gossip, namespace: pyxdp-gossip}
---
# Source: pyxdp-gossip/templates/permissions.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: pyxdp-gossip-janitor
  labels:
    app.kubernetes.io/name: pyxdp-gossip
    app.kubernetes.io/instance: "pyxdp-gossip"
    app.kubernetes.io/version: "0.8.0"
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: pyxdp-gossip-janitor}
subjects:
  - {kind: ServiceAccount, name: pyxdp-gossip-janitor, namespace: pyxdp-gossip}
---
# Source: pyxdp-gossip/templates/permissions.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  namespace: pyxdp-gossip
  name: pyxdp-gossip
  labels:
    app.kubernetes.io/name: pyxdp-gossip
    app.kubernetes.io/instance: "pyxdp-gossip"
    app.kubernetes.io/version: "0.8.0"
rules:
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create, patch]}
  - {apiGroups: [""], resources: [secrets], resourceNames: [pyxdp-gossip], verbs: [list, watch, patch]}
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  - {apiGroups: [apps], resources: [daemonsets], resourceNames: [pyxdp-gossip], verbs: [get]}
  - {apiGroups: [""], resources: [pods], verbs: [get]}
---
# Source: pyxdp-gossip/templates/permissions.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  namespace: pyxdp-gossip
  name: pyxdp-gossip-janitor
  labels:
    app.kubernetes.io/name: pyxdp-gossip
    app.kubernetes.io/instance: "pyxdp-gossip"
    app.kubernetes.io/version: "0.8.0"
rules:
  - {apiGroups: [apps], resources: [daemonsets], resourceNames: [pyxdp-gossip], verbs: [get, delete]}
  - {apiGroups: [batch], resources: [jobs], resourceNames: [pyxdp-gossip-uninstall], verbs: [get]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [list, watch, patch]}
---
# Source: pyxdp-gossip/templates/permissions.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  namespace: pyxdp-gossip
  name: pyxdp-gossip
  labels:
    app.kubernetes.io/name: pyxdp-gossip
    app.kubernetes.io/instance: "pyxdp-gossip"
    app.kubernetes.io/version: "0.8.0"
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: pyxdp-gossip}
subjects:
  - {kind: ServiceAccount, name: pyxdp-gossip, namespace: pyxdp-gossip}
---
# Source: pyxdp-gossip/templates/permissions.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  namespace: pyxdp-gossip
  name: pyxdp-gossip-janitor
  labels:
    app.kubernetes.io/name: pyxdp-gossip
    app.kubernetes.io/instance: "pyxdp-gossip"
    app.kubernetes.io/version: "0.8.0"
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: pyxdp-gossip-janitor}
subjects:
  - {kind: ServiceAccount, name: pyxdp-gossip-janitor, namespace: pyxdp-gossip}
---
# Source: pyxdp-gossip/templates/agent.yaml
# The agents find each other in the EndpointSlices of this Service.
apiVersion: v1
kind: Service
metadata:
  namespace: pyxdp-gossip
  name: pyxdp-gossip
  labels:
    app.kubernetes.io/name: pyxdp-gossip
    app.kubernetes.io/instance: "pyxdp-gossip"
    app.kubernetes.io/version: "0.8.0"
spec:
  clusterIP: None
  ipFamilyPolicy: PreferDualStack
  publishNotReadyAddresses: true
  selector:
    app: pyxdp-gossip
---
# Source: pyxdp-gossip/templates/agent.yaml
apiVersion: apps/v1
kind: DaemonSet
metadata:
  namespace: pyxdp-gossip
  name: pyxdp-gossip
  labels:
    app.kubernetes.io/name: pyxdp-gossip
    app.kubernetes.io/instance: "pyxdp-gossip"
    app.kubernetes.io/version: "0.8.0"
spec:
  selector:
    matchLabels:
      app: pyxdp-gossip
  updateStrategy: {"type":"RollingUpdate"}
  template:
    metadata:
      labels:
        app: pyxdp-gossip
        app.kubernetes.io/component: agent
        app.kubernetes.io/instance: pyxdp-gossip
        app.kubernetes.io/name: pyxdp-gossip
        app.kubernetes.io/version: 0.8.0
      annotations:
        kubectl.kubernetes.io/default-container: agent
        pyxdp-gossip/settings: "e3b0c44298fc1c14"
    spec:
      serviceAccountName: pyxdp-gossip
      imagePullSecrets: []
      nodeSelector: {"kubernetes.io/os":"linux"}
      tolerations: [{"operator":"Exists"}]
      priorityClassName: "system-node-critical"
      hostNetwork: true
      containers:
        - name: agent
          image: "YOUR-IMAGE"
          imagePullPolicy: IfNotPresent
          args:
            - run
            - --kubernetes=annotated
            - --config=/etc/pyxdp-gossip/settings.toml
            - --ready-file=/run/pyxdp-gossip/ready
          env:
            - &config {name: PYXDP_GOSSIP_CONFIG, value: /run/pyxdp-gossip/kubernetes/pop.toml}
            - {name: PYXDP_GOSSIP_DROP_SYS_ADMIN, value: "1"}
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_UID, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: NODE_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
          # A drained agent counts as ready, or it would block a rolling update.
          readinessProbe:
            exec:
              command: [test, -e, /run/pyxdp-gossip/ready, -o, -e, /run/pyxdp-gossip/kubernetes/draining]
            periodSeconds: 3
          # The exit status 2 means that the agent does not answer.
          livenessProbe:
            exec:
              command: [sh, -c, "pyxdp-gossip members; test $? -lt 2"]
            initialDelaySeconds: 60
            periodSeconds: 30
            timeoutSeconds: 20
          resources: {"requests":{"cpu":"100m","memory":"512Mi"}}
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities:
              drop: [ALL]
              # These load and attach the programs, and lock the memory of the AF_XDP sockets.
              # The agent drops SYS_ADMIN as soon as it has opened the BTF of nf_conntrack.
              add: [BPF, PERFMON, NET_ADMIN, NET_RAW, IPC_LOCK, SYS_ADMIN]
            # The default profiles forbid bpf() (seccomp), and pins below /sys/fs/bpf (AppArmor).
            seccompProfile: {type: Unconfined}
            appArmorProfile: {type: Unconfined}
            # SELinux's default type for containers may use neither bpf() nor the node's files.
            seLinuxOptions: {type: spc_t}
          volumeMounts:
            - {name: settings, mountPath: /etc/pyxdp-gossip, readOnly: true}
            - {name: pins, mountPath: /sys/fs/bpf}
            - {name: cgroup, mountPath: /sys/fs/cgroup, readOnly: true}
            - {name: run, mountPath: /run/pyxdp-gossip}
        - name: exporter
          image: "YOUR-IMAGE"
          imagePullPolicy: IfNotPresent
          command:
            - sh
            - -c
            - >-
              trap exit HUP TERM;
              until test -e "$PYXDP_GOSSIP_CONFIG"; do sleep 1; done;
              exec pyxdp-gossip export
          env:
            - *config
          ports:
            - {name: metrics, containerPort: 9469}
          resources: {"requests":{"cpu":"10m","memory":"48Mi"}}
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL], add: [BPF]}
            seccompProfile: {type: Unconfined}
            appArmorProfile: {type: Unconfined}
            seLinuxOptions: {type: spc_t}
          volumeMounts:
            - {name: pins, mountPath: /sys/fs/bpf}
            - {name: run, mountPath: /run/pyxdp-gossip, readOnly: true}
      volumes:
        - name: settings
          configMap: {name: pyxdp-gossip}
        # The programs, maps and files in these two folders outlive the pod.
        - name: pins
          hostPath: {path: /sys/fs/bpf, type: Directory}
        - name: run
          hostPath: {path: /run/pyxdp-gossip, type: DirectoryOrCreate}
        # The proxies' sockets are only visible from the root of the node's cgroups.
        - name: cgroup
          hostPath: {path: /sys/fs/cgroup, type: Directory}

---
# Source: pyxdp-gossip/templates/janitor.yaml
# This pod removes the label of a node that has rebooted, and expires the Leases of dead agents.
apiVersion: apps/v1
kind: Deployment
metadata:
  namespace: pyxdp-gossip
  name: pyxdp-gossip-janitor
  labels:
    app.kubernetes.io/name: pyxdp-gossip
    app.kubernetes.io/instance: "pyxdp-gossip"
    app.kubernetes.io/version: "0.8.0"
spec:
  selector:
    matchLabels:
      app: pyxdp-gossip-janitor
  template:
    metadata:
      labels:
        app: pyxdp-gossip-janitor
        app.kubernetes.io/component: janitor
        app.kubernetes.io/name: pyxdp-gossip
        app.kubernetes.io/instance: "pyxdp-gossip"
        app.kubernetes.io/version: "0.8.0"
    spec:
      serviceAccountName: pyxdp-gossip-janitor
      imagePullSecrets: []
      nodeSelector:
        kubernetes.io/os: linux
      # By default, a pod stays on a dead node for five minutes.
      tolerations:
        - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 0}
      containers:
        - name: janitor
          image: "YOUR-IMAGE"
          imagePullPolicy: IfNotPresent
          args: ["janitor"]
          resources:
            requests: {cpu: 10m, memory: 64Mi}
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            runAsUser: 65534
            runAsNonRoot: true
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}

---
# Source: pyxdp-gossip/templates/permissions.yaml
# RBAC cannot limit a pod to its own node, to one label, or to creating one Secret. This policy does.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: pyxdp-gossip
  labels:
    app.kubernetes.io/name: pyxdp-gossip
    app.kubernetes.io/instance: "pyxdp-gossip"
    app.kubernetes.io/version: "0.8.0"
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
          'system:serviceaccount:pyxdp-gossip:pyxdp-gossip',
          'system:serviceaccount:pyxdp-gossip:pyxdp-gossip-janitor']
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
# Source: pyxdp-gossip/templates/permissions.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: pyxdp-gossip
  labels:
    app.kubernetes.io/name: pyxdp-gossip
    app.kubernetes.io/instance: "pyxdp-gossip"
    app.kubernetes.io/version: "0.8.0"
spec:
  policyName: pyxdp-gossip
  validationActions: [Deny]
