# Runs the agent on each node with the label pyxdp-gossip=run. See README.md for the commands.
apiVersion: v1
kind: Namespace
metadata:
  name: pyxdp-gossip
  labels:
    pod-security.kubernetes.io/enforce: privileged # allows hostNetwork and hostPath
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: pyxdp-gossip
  namespace: pyxdp-gossip
spec:
  selector:
    matchLabels:
      app: pyxdp-gossip
  template:
    metadata:
      labels:
        app: pyxdp-gossip
    spec:
      nodeSelector:
        pyxdp-gossip: run
      tolerations:
        - operator: Exists
      priorityClassName: system-node-critical
      automountServiceAccountToken: false
      hostNetwork: true
      containers:
        - name: agent
          image: registry.example.net/pyxdp-gossip:0.8.0
          args:
            - run
            - --config=/etc/pyxdp-gossip/$(NODE_NAME).toml
            - --ready-file=/run/pyxdp-gossip/ready
          env:
            - name: PYXDP_GOSSIP_DROP_SYS_ADMIN
              value: "1"
            - name: NODE_NAME
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
          # A rolling update moves to the next node once this pod is ready.
          readinessProbe:
            exec:
              command: [test, -e, /run/pyxdp-gossip/ready]
          # The request reserves CPU time on a busy node. A CPU limit would delay stray packets.
          resources:
            requests:
              cpu: 500m
              memory: 512Mi
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities:
              drop: [ALL]
              # The agent drops SYS_ADMIN as soon as it has opened the BTF of nf_conntrack.
              add: [BPF, PERFMON, NET_ADMIN, NET_RAW, IPC_LOCK, CHOWN, SYS_ADMIN]
            # Default profiles forbid bpf() (seccomp), or pins below /sys/fs/bpf (AppArmor).
            seccompProfile:
              type: Unconfined
            appArmorProfile:
              type: Unconfined
            seLinuxOptions:
              type: spc_t
          volumeMounts:
            - name: config
              mountPath: /etc/pyxdp-gossip
              readOnly: true
            - name: pins
              mountPath: /sys/fs/bpf
            - name: cgroup
              mountPath: /sys/fs/cgroup
              readOnly: true
            - name: run
              mountPath: /run/pyxdp-gossip
      volumes:
        - name: config
          projected:
            defaultMode: 0400
            sources:
              - configMap:
                  name: hosts
              - secret:
                  name: gossip-key
        # The programs, maps and history are kept on the node, so that the next pod can reuse them.
        - name: pins
          hostPath:
            path: /sys/fs/bpf
            type: Directory
        - name: run
          hostPath:
            path: /run/pyxdp-gossip
            type: DirectoryOrCreate
        # The agent needs the node's root cgroup, because the proxies run outside this pod's cgroup.
        - name: cgroup
          hostPath:
            path: /sys/fs/cgroup
            type: Directory
