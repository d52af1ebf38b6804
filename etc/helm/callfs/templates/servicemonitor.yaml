{{- if .Values.serviceMonitor.enabled }}
# The metrics need no key, so they stay out of the Service that may be exposed.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "callfs.name" . }}-metrics
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "callfs.labels" . | nindent 4 }}
    app.kubernetes.io/component: metrics
    callfs/job: {{ printf "callfs-%s" (include "callfs.name" .) }}
spec:
  clusterIP: None
  selector:
    {{- include "callfs.selector" . | nindent 4 }}
  ports:
    - name: metrics
      port: 9090
      targetPort: metrics
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "callfs.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "callfs.labels" . | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- if not (contains "callfs" (include "callfs.name" .)) }}
  # The alert rules expect "callfs" in the name of the scrape job.
  jobLabel: callfs/job
  {{- end }}
  selector:
    matchLabels:
      {{- include "callfs.selector" . | nindent 6 }}
      app.kubernetes.io/component: metrics
  endpoints:
    - port: metrics
      path: /metrics
      interval: {{ .Values.serviceMonitor.interval }}
{{- end }}
