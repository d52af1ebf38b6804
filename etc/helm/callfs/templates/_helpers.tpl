{{/* The name of the resources. It contains "callfs", which the alert rules expect in the name of the scrape job. */}}
{{- define "callfs.name" -}}
{{- if contains "callfs" .Release.Name -}}
{{ .Release.Name }}
{{- else -}}
{{ .Release.Name | trunc 48 | trimSuffix "-" }}-callfs
{{- end -}}
{{- end -}}

{{- define "callfs.selector" -}}
app.kubernetes.io/name: callfs
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "callfs.labels" -}}
{{ include "callfs.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}

{{- define "callfs.secretName" -}}
{{ .Values.auth.existingSecret | default (include "callfs.name" .) }}
{{- end -}}

{{- define "callfs.claimName" -}}
{{ .Values.persistence.existingClaim | default (include "callfs.name" .) }}
{{- end -}}

{{- define "callfs.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end -}}

{{- define "callfs.scheme" -}}
{{ if .Values.tls.existingSecret }}https{{ else }}http{{ end }}
{{- end -}}

{{/* The URL of the Service, without a port. */}}
{{- define "callfs.serviceUrl" -}}
{{ include "callfs.scheme" . }}://{{ include "callfs.name" . }}.{{ .Release.Namespace }}.svc
{{- end -}}

{{- define "callfs.externalUrl" -}}
{{- if .Values.externalUrl -}}
{{ .Values.externalUrl }}
{{- else if .Values.ingress.enabled -}}
https://{{ .Values.ingress.host }}
{{- else -}}
{{ include "callfs.serviceUrl" . }}:8443
{{- end -}}
{{- end -}}

{{/* The type of a Service. Outside clients keep their addresses, because failed sign-ins are limited per address. */}}
{{- define "callfs.serviceType" -}}
type: {{ .type }}
{{- if ne .type "ClusterIP" }}
externalTrafficPolicy: Local
{{- end }}
{{- end -}}
