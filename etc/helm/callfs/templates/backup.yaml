{{- if (.Values.backup).enabled }}
{{- $backup := .Values.backup }}
{{- $isStateless := eq .Values.mode "stateless" }}
{{- /* The name of a CronJob has at most 52 characters. */}}
{{- $name := include "callfs.name" . }}
{{- if gt (len $name) 44 }}
{{- $name = printf "%s%s" (trunc 38 $name) (sha256sum $name | trunc 6) }}
{{- end }}
{{- $directory := "/var/backups/callfs/backups" }}
{{- $offsite := "--offsite=/etc/callfs-offsite/offsite.env" }}
{{- if not $backup.persistence.existingClaim }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}-backup
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "callfs.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  accessModes: [ReadWriteOnce]
  {{- with $backup.persistence.storageClass }}
  storageClassName: {{ quote . }}
  {{- end }}
  resources:
    requests:
      storage: {{ $backup.persistence.size }}
{{- end }}
{{- range $command := list "backup" "restore" }}
{{- $isBackup := eq $command "backup" }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-{{ $command }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "callfs.labels" $ | nindent 4 }}
spec:
  {{- if $isBackup }}
  schedule: {{ quote $backup.schedule }}
  suspend: {{ eq (toString $.Values.replicas) "0" }}
  {{- else }}
  # Only a template for "kubectl create job --from". The date never comes.
  schedule: "0 0 31 2 *"
  suspend: true
  {{- end }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 0
      template:
        metadata:
          labels:
            # The Services and the disruption budget must not select this pod.
            app.kubernetes.io/name: {{ include "callfs.appName" $ }}-{{ $command }}
            app.kubernetes.io/instance: {{ $.Release.Name | quote }}
            {{- with $.Values.podLabels }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with $.Values.podAnnotations }}
          annotations:
            {{- toYaml . | nindent 12 }}
          {{- end }}
        spec:
          restartPolicy: Never
          {{- include "callfs.podFields" $ | nindent 10 }}
          {{- if and $isBackup (not $isStateless) }}
          # The volume and SQLite's locks can be shared only within one machine.
          affinity:
            podAffinity:
              requiredDuringSchedulingIgnoredDuringExecution:
                - topologyKey: kubernetes.io/hostname
                  labelSelector:
                    matchLabels:
                      {{- include "callfs.selector" $ | nindent 22 }}
          {{- else if $.Values.affinity.nodeAffinity }}
          affinity:
            nodeAffinity:
              {{- toYaml $.Values.affinity.nodeAffinity | nindent 14 }}
          {{- end }}
          containers:
            - name: {{ $command }}
              {{- include "callfs.containerFields" $ | nindent 14 }}
              {{- with $.Values.resources }}
              resources:
                {{- toYaml . | nindent 16 }}
              {{- end }}
              workingDir: /etc/callfs
              args:
                - {{ $command }}
                - --config=/etc/callfs/config.yaml
                {{- if $isBackup }}
                - --verify-every=30
                - --keep={{ int $backup.keep.newest }}
                {{- range $period := list "daily" "weekly" "monthly" }}
                {{- with int (get $backup.keep $period) }}
                - --keep-{{ $period }}={{ . }}
                {{- end }}
                {{- end }}
                - --include-s3
                {{- if $isStateless }}
                # The series must not be named after this pod.
                - --cluster
                {{- end }}
                {{- if $backup.offsite.existingSecret }}
                - {{ $offsite }}
                {{- end }}
                {{- else }}
                {{- if $isStateless }}
                - --bucket-lost
                {{- end }}
                {{- if $backup.restore.fromOffsite }}
                - {{ $offsite }}
                {{- end }}
                {{- end }}
                {{- range ternary $backup.extraArgs $backup.restore.extraArgs $isBackup }}
                - {{ quote . }}
                {{- end }}
                - {{ $directory }}{{ if and (not $isBackup) $backup.restore.name }}/{{ $backup.restore.name }}{{ end }}
              env:
                # The status treats backups to this directory as the scheduled ones.
                - name: BACKUP_DIRECTORY
                  value: {{ $directory }}
                - name: TMPDIR
                  value: /tmp
                {{- if and $isBackup $isStateless }}
                # The backup asks the daemon at this address to pause garbage collection. Any node can do that.
                - name: CALLFS_SERVER__LISTEN_ADDR
                  value: {{ include "callfs.name" $ }}.{{ $.Release.Namespace }}.svc:8443
                {{- end }}
                {{- with $.Values.extraEnv }}
                {{- toYaml . | nindent 16 }}
                {{- end }}
              volumeMounts:
                {{- include "callfs.volumeMounts" $ | nindent 16 }}
                - {name: callfs-backups, mountPath: {{ dir $directory }}}
                {{- if $backup.offsite.existingSecret }}
                - {name: callfs-offsite, mountPath: /etc/callfs-offsite, readOnly: true}
                {{- end }}
          volumes:
            {{- include "callfs.volumes" $ | nindent 12 }}
            - name: callfs-backups
              persistentVolumeClaim:
                claimName: {{ $backup.persistence.existingClaim | default (printf "%s-backup" $name) | quote }}
            {{- with $backup.offsite.existingSecret }}
            - name: callfs-offsite
              projected:
                defaultMode: 288  # 0440
                sources:
                  - secret:
                      name: {{ quote . }}
            {{- end }}
{{- end }}
{{- end }}
