{{/* The selectors use the label `app` instead, because a selector cannot change in an upgrade. */}}
{{- define "pyxdp-gossip.labels" -}}
app.kubernetes.io/name: pyxdp-gossip
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* The names are fixed, because a node can run only one agent. */}}
{{- define "pyxdp-gossip.clusterMetadata" -}}
name: {{ index . 1 }}
labels:
  {{- include "pyxdp-gossip.labels" (index . 0) | nindent 2 }}
{{- end }}

{{- define "pyxdp-gossip.metadata" -}}
namespace: {{ (index . 0).Release.Namespace }}
{{ include "pyxdp-gossip.clusterMetadata" . }}
{{- end }}

{{- define "pyxdp-gossip.image" -}}
{{- $image := required "image is required: build it with `make image`, push it to your registry, and pass --set image=REGISTRY/pyxdp-gossip:TAG" .Values.image -}}
{{- if kindIs "string" $image -}}
image: {{ quote $image }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
{{- else -}}
{{- $tag := $image.tag | default .Chart.AppVersion -}}
{{- $tagged := printf "%s:%v" $image.repository (kindIs "string" $tag | ternary $tag (int64 $tag)) -}}
image: {{ list $tagged $image.digest | compact | join "@" | quote }}
imagePullPolicy: {{ $image.pullPolicy | default .Values.imagePullPolicy }}
{{- end }}
{{- end }}

{{- define "pyxdp-gossip.confined" -}}
readOnlyRootFilesystem: true
allowPrivilegeEscalation: false
{{- end }}

{{/* The pod of the janitor. The second argument is the list of its arguments. */}}
{{- define "pyxdp-gossip.janitor" -}}
{{- $root := index . 0 -}}
serviceAccountName: pyxdp-gossip-janitor
imagePullSecrets: {{ toJson $root.Values.imagePullSecrets }}
nodeSelector:
  kubernetes.io/os: linux
# By default, a pod stays on a dead node for five minutes.
tolerations:
  - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 0}
containers:
  - name: janitor
    {{- include "pyxdp-gossip.image" $root | nindent 4 }}
    args: {{ toJson (index . 1) }}
    resources:
      requests: {cpu: 10m, memory: 64Mi}
    securityContext:
      {{- include "pyxdp-gossip.confined" . | nindent 6 }}
      runAsUser: 65534
      runAsNonRoot: true
      capabilities: {drop: [ALL]}
      seccompProfile: {type: RuntimeDefault}
{{- end }}
