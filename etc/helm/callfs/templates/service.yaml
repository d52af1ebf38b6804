apiVersion: v1
kind: Service
metadata:
  name: {{ include "callfs.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "callfs.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- include "callfs.serviceType" .Values.service | nindent 2 }}
  selector:
    {{- include "callfs.selector" . | nindent 4 }}
  ports:
    - name: api
      port: 8443
      targetPort: api
      appProtocol: {{ include "callfs.scheme" . }}
    - name: s3
      port: 9000
      targetPort: s3
      appProtocol: {{ include "callfs.scheme" . }}
