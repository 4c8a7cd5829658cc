# The first agent writes a random key into this Secret, so the key is in no manifest or Helm release.
apiVersion: v1
kind: Secret
metadata:
  {{- include "pyxdp-gossip.metadata" (list . "pyxdp-gossip") | nindent 2 }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "pyxdp-gossip.metadata" (list . "pyxdp-gossip") | nindent 2 }}
data:
  settings.toml: {{ .Values.config | quote }}
---
# The agents find each other in the EndpointSlices of this Service.
apiVersion: v1
kind: Service
metadata:
  {{- include "pyxdp-gossip.metadata" (list . "pyxdp-gossip") | nindent 2 }}
spec:
  clusterIP: None
  ipFamilyPolicy: PreferDualStack
  publishNotReadyAddresses: true
  selector:
    app: pyxdp-gossip
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  {{- include "pyxdp-gossip.metadata" (list . "pyxdp-gossip") | nindent 2 }}
spec:
  selector:
    matchLabels:
      app: pyxdp-gossip
  {{- with .Values.updateStrategy }}
  updateStrategy: {{ toJson . }}
  {{- end }}
  template:
    metadata:
      labels:
        {{- $own := include "pyxdp-gossip.labels" . | fromYaml }}
        {{- $agent := dict "app" "pyxdp-gossip" "app.kubernetes.io/component" "agent" }}
        {{- merge $agent $own (.Values.podLabels | default dict) | toYaml | nindent 8 }}
      annotations:
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        kubectl.kubernetes.io/default-container: agent
        pyxdp-gossip/settings: {{ .Values.config | sha256sum | trunc 16 | quote }}
    spec:
      serviceAccountName: pyxdp-gossip
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      {{- with .Values.affinity }}
      affinity: {{ toJson . }}
      {{- end }}
      {{- /* `helm upgrade --reuse-values` ignores the defaults of keys that a release lacks. */}}
      tolerations: {{ dig "tolerations" (list (dict "operator" "Exists")) .Values.AsMap | toJson }}
      priorityClassName: {{ dig "priorityClassName" "system-node-critical" .Values.AsMap | quote }}
      hostNetwork: true
      containers:
        - name: agent
          {{- include "pyxdp-gossip.image" . | nindent 10 }}
          args:
            - run
            - --kubernetes={{ .Values.services }}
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
          resources: {{ toJson .Values.resources }}
          securityContext:
            {{- include "pyxdp-gossip.confined" . | nindent 12 }}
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
        {{- if .Values.exporter.enabled }}
        - name: exporter
          {{- include "pyxdp-gossip.image" . | nindent 10 }}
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
          resources: {{ toJson .Values.exporter.resources }}
          securityContext:
            {{- include "pyxdp-gossip.confined" . | nindent 12 }}
            capabilities: {drop: [ALL], add: [BPF]}
            seccompProfile: {type: Unconfined}
            appArmorProfile: {type: Unconfined}
            seLinuxOptions: {type: spc_t}
          volumeMounts:
            - {name: pins, mountPath: /sys/fs/bpf}
            - {name: run, mountPath: /run/pyxdp-gossip, readOnly: true}
        {{- end }}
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
{{- if and .Values.exporter.enabled .Values.podMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "pyxdp-gossip.metadata" (list . "pyxdp-gossip") | nindent 2 }}
    {{- with .Values.podMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      app: pyxdp-gossip
  podMetricsEndpoints:
    - port: metrics
{{- end }}
