{{/* The fields that the pods of the nodes and of the jobs share. */}}
{{- define "callfs.podFields" -}}
serviceAccountName: {{ .Values.serviceAccount.existingName | default (include "callfs.name" .) | quote }}
{{- if .Values.serviceAccount.existingName }}
automountServiceAccountToken: false
{{- end }}
# A node would report the variables of its Service, such as CALLFS_PORT, as unknown settings.
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  seccompProfile:
    type: RuntimeDefault
  # By default, Kubernetes would visit every stored file at each start.
  fsGroupChangePolicy: OnRootMismatch
  {{- with .Values.podSecurityContext }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- range $field := list "imagePullSecrets" "nodeSelector" "tolerations" }}
{{- with index $.Values $field }}
{{ $field }}:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
{{- end -}}

{{/* The fields that their containers share. */}}
{{- define "callfs.containerFields" -}}
image: {{ include "callfs.image" . | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end -}}

{{/* The mounts of "callfs.volumes". */}}
{{- define "callfs.volumeMounts" -}}
- {name: config, mountPath: /etc/callfs, readOnly: true}
- {name: data, mountPath: /var/lib/callfs}
- {name: tmp, mountPath: /tmp}
{{- if (.Values.readCache).enabled }}
- {name: callfs-cache, mountPath: /var/cache/callfs}
{{- end }}
{{- with .Values.extraVolumeMounts }}
{{- toYaml . | nindent 0 }}
{{- end }}
{{- end -}}

{{/* The configuration with its secrets, the data, scratch space, and the read cache, which jobs leave empty. */}}
{{- define "callfs.volumes" -}}
- name: config
  projected:
    defaultMode: 288  # 0440
    sources:
      - configMap:
          name: {{ include "callfs.name" . }}
      - secret:
          name: {{ include "callfs.secretName" . | quote }}
          items:
            - {key: root-password, path: root-password}
            - {key: internal-secret, path: internal-secret}
            - {key: link-secret, path: link-secret}
            - {key: key-secret, path: key-secret}
      {{- with .Values.tls.existingSecret }}
      - secret:
          name: {{ quote . }}
          items:
            - {key: tls.crt, path: tls.crt}
            - {key: tls.key, path: tls.key}
      {{- end }}
      {{- with .Values.postgres.existingSecret }}
      - secret:
          name: {{ quote . }}
          items:
            - {key: {{ quote $.Values.postgres.secretKey }}, path: postgres-dsn}
      {{- end }}
      {{- with .Values.objectStore.existingSecret }}
      - secret:
          name: {{ quote . }}
          items:
            - {key: access-key, path: s3-access-key}
            - {key: secret-key, path: s3-secret-key}
      {{- end }}
- name: data
  {{- if eq .Values.mode "stateless" }}
  emptyDir: {}  # only the home directory of commands
  {{- else }}
  persistentVolumeClaim:
    claimName: {{ include "callfs.claimName" . | quote }}
  {{- end }}
- name: tmp
  emptyDir: {}
{{- if (.Values.readCache).enabled }}
- name: callfs-cache
  emptyDir:
    sizeLimit: {{ include "callfs.cacheVolumeMebibytes" . }}Mi
{{- end }}
{{- with .Values.extraVolumes }}
{{- toYaml . | nindent 0 }}
{{- end }}
{{- end -}}
