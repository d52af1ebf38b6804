{{/* The name of the resources. */}}
{{- define "callfs.name" -}}
{{- $name := .Values.nameOverride | default "callfs" -}}
{{- if .Values.fullnameOverride -}}
{{ .Values.fullnameOverride }}
{{- else if contains $name .Release.Name -}}
{{ .Release.Name }}
{{- else -}}
{{ .Release.Name | trunc (sub 54 (len $name) | int) | trimSuffix "-" }}-{{ $name }}
{{- end -}}
{{- end -}}

{{/* Either override changes this label, so that two copies in one release never select each other's pods. */}}
{{- define "callfs.appName" -}}
{{ .Values.fullnameOverride | default .Values.nameOverride | default "callfs" }}
{{- end -}}

{{- define "callfs.selector" -}}
app.kubernetes.io/name: {{ include "callfs.appName" . | quote }}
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

{{/*
Not empty if the chart or the image's tag has another minor version than the installed Deployment.
The argument is a list of the context and that Deployment.
*/}}
{{- define "callfs.changesMinorVersion" -}}
{{- $context := first . -}}
{{- with last . -}}
{{- $minor := "[0-9]+\\.[0-9]+" -}}
{{- $chart := dig "metadata" "labels" "app.kubernetes.io/version" "" . | regexFind $minor -}}
{{- $tag := regexReplaceAll "^[^@]*:" (first .spec.template.spec.containers).image "" | regexFind $minor -}}
{{- $newTag := $context.Values.image.tag | default $context.Chart.AppVersion | toString | regexFind $minor -}}
{{- if or (ne $chart (regexFind $minor $context.Chart.AppVersion)) (ne $tag $newTag) -}}
true
{{- end -}}
{{- end -}}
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
