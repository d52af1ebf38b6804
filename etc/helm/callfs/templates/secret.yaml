{{- if not .Values.auth.existingSecret }}
{{- $installed := lookup "v1" "Secret" .Release.Namespace (include "callfs.name" .) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "callfs.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "callfs.labels" . | nindent 4 }}
  annotations:
    # Stored S3 keys, links and second factors work only with these secrets.
    helm.sh/resource-policy: keep
type: Opaque
# "helm template" generates new values every time. Applying them must fail.
immutable: true
data:
  {{- range list "root-password" "internal-secret" "link-secret" "key-secret" }}
  {{ . }}: {{ dig "data" . (randAlphaNum 32 | b64enc) $installed | quote }}
  {{- end }}
{{- end }}
