{{/* The nodes' config.yaml. The schema keeps the managed settings out of .Values.config. */}}
{{- define "callfs.config" -}}
{{ mergeOverwrite (include "callfs.managedSettings" . | fromYaml) (deepCopy .Values.config) | toYaml }}
{{- end -}}

{{/* Relative paths refer to the Secrets that _pod.tpl projects next to config.yaml. */}}
{{- define "callfs.managedSettings" -}}
server:
  external_url: {{ include "callfs.externalUrl" . | quote }}
  trusted_proxies: {{ toJson .Values.trustedProxies }}
  shutdown_timeout: {{ int .Values.shutdown.timeoutSeconds }}
  {{- if .Values.tls.existingSecret }}
  cert_file: tls.crt
  key_file: tls.key
  {{- end }}
auth:
  root_user: {{ .Values.auth.rootUser | quote }}
  root_password: {file: root-password}
  internal_proxy_secret: {file: internal-secret}
  single_use_link_secret: {file: link-secret}
  key_secret: {file: key-secret}
s3:
  buckets: {{ toJson .Values.buckets }}
  {{- if and .Values.ingress.enabled .Values.ingress.s3Host }}
  external_url: {{ printf "https://%s" .Values.ingress.s3Host | quote }}
  {{- end }}
{{- if eq .Values.mode "standalone" }}
metadata_store:
  sqlite_path: /var/lib/callfs/data/callfs.sqlite3
backend:
  localfs_root_path: /var/lib/callfs/data
{{- else }}
metadata_store:
  type: postgres
  dsn: {file: postgres-dsn}
backend:
  default_backend: s3
  localfs_root_path: ""
  internal_proxy_skip_tls_verify: {{ .Values.tls.skipPeerVerification }}
  {{- with .Values.objectStore }}
  s3_bucket_name: {{ .bucket | quote }}
  s3_endpoint: {{ .endpoint | quote }}
  s3_region: {{ .region | quote }}
  s3_key_prefix: {{ .prefix | quote }}
  s3_labels: {{ .labels }}
  {{- if .existingSecret }}
  s3_access_key: {file: s3-access-key}
  s3_secret_key: {file: s3-secret-key}
  {{- end }}
  {{- end }}
  {{- if (.Values.readCache).enabled }}
  s3_cache_path: /var/cache/callfs
  s3_cache_size: {{ include "callfs.mebibytes" .Values.readCache.size }}MiB
  {{- end }}
{{- end }}
{{- end -}}
