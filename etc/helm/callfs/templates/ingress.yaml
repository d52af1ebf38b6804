{{- if .Values.ingress.enabled }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ include "callfs.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "callfs.labels" . | nindent 4 }}
  {{- with .Values.ingress.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with .Values.ingress.className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  {{- if eq .Values.ingress.host .Values.ingress.s3Host }}
  {{- fail "ingress.s3Host equals ingress.host. Give the S3 API its own host name." }}
  {{- end }}
  tls:
    - hosts: {{ list .Values.ingress.host .Values.ingress.s3Host | compact | toJson }}
      {{- with .Values.ingress.tlsSecret }}
      secretName: {{ quote . }}
      {{- end }}
  rules:
    {{- range $port, $host := dict "api" .Values.ingress.host "s3" .Values.ingress.s3Host }}
    {{- if $host }}
    - host: {{ quote $host }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service:
                name: {{ include "callfs.name" $ }}
                port:
                  name: {{ $port }}
    {{- end }}
    {{- end }}
{{- end }}
