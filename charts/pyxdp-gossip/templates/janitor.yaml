# This pod removes the label of a node that has rebooted, and expires the Leases of dead agents.
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "pyxdp-gossip.metadata" (list . "pyxdp-gossip-janitor") | nindent 2 }}
spec:
  selector:
    matchLabels:
      app: pyxdp-gossip-janitor
  template:
    metadata:
      labels:
        app: pyxdp-gossip-janitor
        app.kubernetes.io/component: janitor
        {{- include "pyxdp-gossip.labels" . | nindent 8 }}
    spec:
      {{- include "pyxdp-gossip.janitor" (list . (list "janitor")) | nindent 6 }}
{{- /*
Tools that apply the output of `helm template` would run the hook at once. There `lookup` finds
nothing, unless it is rendered with --dry-run=server. For that case, the job checks who created it.
*/}}
{{- if lookup "v1" "Namespace" "" "kube-system" }}
---
# This job deletes the agents first, while they still have their permissions.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "pyxdp-gossip.metadata" (list . "pyxdp-gossip-uninstall") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-delete
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  template:
    spec:
      restartPolicy: Never
      {{- include "pyxdp-gossip.janitor" (list . (list "janitor" "--uninstall" "--hook=pyxdp-gossip-uninstall")) | nindent 6 }}
{{- end }}
