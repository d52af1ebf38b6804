{{- /* An upgrade that omits the release's values would otherwise replace a cluster with one empty node. */ -}}
{{- $installed := lookup "v1" "ConfigMap" .Release.Namespace (include "callfs.name" .) -}}
{{- $mode := dig "metadata" "annotations" "callfs/mode" .Values.mode $installed -}}
{{- if ne $mode .Values.mode -}}
{{- $advice := "Pass the release's values to every upgrade, or install the other mode under another name." -}}
{{- fail (printf "This release is in %s mode, and %s mode would not have its files. %s" $mode .Values.mode $advice) -}}
{{- end -}}
{{- /* Under another name, the node would get a new, empty volume and new secrets. */ -}}
{{- $keepsData := and .Values.auth.existingSecret (or .Values.persistence.existingClaim (eq $mode "stateless")) -}}
{{- if and .Release.IsUpgrade (not $installed) (not $keepsData) -}}
{{- range (lookup "v1" "ConfigMap" .Release.Namespace "").items -}}
{{- $notes := .metadata.annotations | default dict -}}
{{- $isOurs := and (hasKey $notes "callfs/mode") (eq (get $notes "meta.helm.sh/release-name") $.Release.Name) -}}
{{- if and $isOurs (eq (dig "callfs/chart" "callfs" $notes) $.Chart.Name) -}}
{{- $advice := "Keep that name, or set auth.existingSecret and, with a volume, persistence.existingClaim." -}}
{{- fail (printf "This release's resources are named %s, and new ones would be empty. %s" .metadata.name $advice) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- if eq (toString .Values.enabled) "false" -}}
{{- fail (printf "To disable this chart, add 'condition: %s.enabled' to the parent's dependency." .Chart.Name) -}}
{{- end -}}
{{- include "callfs.checkCache" . -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "callfs.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "callfs.labels" . | nindent 4 }}
  annotations:
    callfs/mode: {{ .Values.mode }}
    callfs/chart: {{ .Chart.Name | quote }}
data:
  config.yaml: |
    {{- include "callfs.config" . | nindent 4 }}
