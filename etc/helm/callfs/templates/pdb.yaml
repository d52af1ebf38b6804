{{- /* A budget for a single node would either block every drain or protect nothing. */ -}}
{{- if eq .Values.mode "stateless" }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "callfs.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "callfs.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  # No node is ready while the database is down, which must not block a drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "callfs.selector" . | nindent 6 }}
{{- end }}
