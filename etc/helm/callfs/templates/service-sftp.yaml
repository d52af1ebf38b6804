{{- if .Values.sftp.enabled }}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "callfs.name" . }}-sftp
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "callfs.labels" . | nindent 4 }}
  {{- with .Values.sftp.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- include "callfs.serviceType" .Values.sftp.service | nindent 2 }}
  selector:
    {{- include "callfs.selector" . | nindent 4 }}
  ports:
    - name: sftp
      port: 2022
      targetPort: sftp
{{- end }}
