# A patch for daemonset.yaml. Each pod detaches the BPF programs from its node, and then sleeps.
spec:
  template:
    spec:
      containers:
        - name: agent
          command:
            - sh
            - -c
            # PID 1 of a container receives only the signals that it handles.
            - >-
              trap "exit 0" HUP TERM;
              pyxdp-gossip detach --config "/etc/pyxdp-gossip/$NODE_NAME.toml" || exit;
              sleep infinity & wait
          args: null
          readinessProbe: null
