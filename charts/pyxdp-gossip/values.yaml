# The image that `make image` has built, in your registry. It is required, in one of two forms:
#   image: registry.example.net/pyxdp-gossip:0.8.0
#   image:
#     repository: registry.example.net/pyxdp-gossip
#     tag: 0.8.0           # by default the chart's appVersion
#     digest: sha256:...   # optional
#     pullPolicy: Always   # optional; it overrides imagePullPolicy
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# "annotated" protects the connections of Services with the annotation pyxdp-gossip/keep=true.
# "all" protects every LoadBalancer Service, unless it has pyxdp-gossip/keep=false.
services: annotated

# The agent must run on each node that a router may send a VIP's packets to.
nodeSelector:
  kubernetes.io/os: linux
affinity: {}
tolerations:
  - operator: Exists
priorityClassName: system-node-critical

# These apply to the agents' pods.
podAnnotations: {}
podLabels: {}
# A node can run only one agent, so maxSurge must stay 0.
updateStrategy:
  type: RollingUpdate

# Further agent settings as TOML; see docs/reference/configuration.md. For example:
#   config: |
#     [dataplane]
#     silence_s = 5
config: ""

# Set no CPU limit: a throttled agent delays the packets that it forwards.
# The agent needs about 233 MiB with two CPUs and one RX queue, and 390 MiB with 512 CPUs and many
# queues, before its session tables grow; see docs/measurements.md.
# This request suits a POP with 1.5 million IPv4 sessions. Add 80 MiB for each further million.
# The session tables grow to at most a quarter of a memory limit.
resources:
  requests:
    cpu: 100m
    memory: 512Mi

exporter:
  # Serves Prometheus metrics on port 9469 of each node's address.
  enabled: true
  resources:
    requests:
      cpu: 10m
      memory: 48Mi

# This needs the Prometheus operator.
podMonitor:
  enabled: false
  labels: {}
