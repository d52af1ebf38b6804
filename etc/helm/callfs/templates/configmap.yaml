{{- /* An upgrade that omits the release's values would otherwise replace a cluster with one empty node. */ -}}
{{- $installed := lookup "v1" "ConfigMap" .Release.Namespace (include "callfs.name" .) -}}
{{- $mode := dig "metadata" "annotations" "callfs/mode" .Values.mode $installed -}}
{{- if ne $mode .Values.mode -}}
{{- $advice := "Pass the release's values to every upgrade, or install the other mode under another name." -}}
{{- fail (printf "This release is in %s mode, and %s mode would not have its files. %s" $mode .Values.mode $advice) -}}
{{- end -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "callfs.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "callfs.labels" . | nindent 4 }}
  annotations:
    callfs/mode: {{ .Values.mode }}
data:
  config.yaml: |
    {{- include "callfs.config" . | nindent 4 }}
