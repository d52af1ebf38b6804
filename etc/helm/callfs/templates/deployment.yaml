{{- $isStateless := eq .Values.mode "stateless" -}}
{{- $scheme := include "callfs.scheme" . -}}
{{- $installed := lookup "apps/v1" "Deployment" .Release.Namespace (include "callfs.name" .) -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "callfs.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "callfs.labels" . | nindent 4 }}
spec:
  {{- if eq (toString .Values.replicas) "external" }}
  # An autoscaler sets the number of nodes.
  {{- else if hasKey .Values "replicas" }}
  replicas: {{ int .Values.replicas }}
  {{- else if $isStateless }}
  replicas: {{ dig "spec" "replicas" 0 $installed | default 3 }}
  {{- else }}
  replicas: 1
  {{- end }}
  strategy:
    {{- if $isStateless }}
    type: RollingUpdate
    rollingUpdate:
      maxSurge: 1
      {{- if include "callfs.changesMinorVersion" (list . $installed) }}
      # Nodes of different minor versions never serve together, so the new pods wait for all others to stop.
      maxUnavailable: 100%
      {{- else }}
      maxUnavailable: 0
      {{- end }}
    {{- else }}
    # A node locks its data directory, so the old pod must stop first.
    type: Recreate
    {{- end }}
  selector:
    matchLabels:
      {{- include "callfs.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "callfs.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        checksum/config: {{ include "callfs.config" . | sha256sum | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- include "callfs.podFields" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ add .Values.shutdown.delaySeconds .Values.shutdown.timeoutSeconds 15 }}
      containers:
        - name: callfs
          {{- include "callfs.containerFields" . | nindent 10 }}
          {{- with include "callfs.nodeResources" . | fromYaml }}
          resources:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          # A config.yaml on the volume must not take precedence, for the node or for "kubectl exec".
          args: [server, --config, /etc/callfs/config.yaml]
          workingDir: /etc/callfs
          env:
            # The image sets listen addresses in its environment, which overrides config.yaml.
            - name: CALLFS_SERVER__LISTEN_ADDR
              value: ":8443"
            - name: CALLFS_S3__LISTEN_ADDR
              value: ":9000"
            - name: CALLFS_SFTP__LISTEN_ADDR
              value: {{ ternary ":2022" "" .Values.sftp.enabled | quote }}
            - name: CALLFS_METRICS__LISTEN_ADDR
              value: {{ ternary ":9090" "" .Values.serviceMonitor.enabled | quote }}
            # A stateless node would keep its scratch files in /var/tmp, which is read-only.
            - name: TMPDIR
              value: /tmp
            {{- if $isStateless }}
            # A standalone node keeps the default ID, because its files are recorded under that ID.
            - name: CALLFS_INSTANCE_DISCOVERY__INSTANCE_ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
            - name: CALLFS_INSTANCE_DISCOVERY__ADVERTISE_URL
              value: "{{ $scheme }}://{{ ternary "[$(POD_IP)]" "$(POD_IP)" (eq .Values.podIPFamily "IPv6") }}:8443"
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: api, containerPort: 8443}
            - {name: s3, containerPort: 9000}
            {{- if .Values.sftp.enabled }}
            - {name: sftp, containerPort: 2022}
            {{- end }}
            {{- if .Values.serviceMonitor.enabled }}
            - {name: metrics, containerPort: 9090}
            {{- end }}
          # /health does not depend on the stores, so no outage, migration or wait for other nodes causes a restart.
          startupProbe:
            httpGet:
              path: /health
              port: api
              scheme: {{ upper $scheme }}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 150
          livenessProbe:
            httpGet:
              path: /health
              port: api
              scheme: {{ upper $scheme }}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /health/ready
              port: api
              scheme: {{ upper $scheme }}
            periodSeconds: 5
            timeoutSeconds: 15
            failureThreshold: 3
          lifecycle:
            # A node closes its ports at SIGTERM, when proxies may not yet know that the pod is terminating.
            preStop:
              exec:
                command: [sleep, {{ int .Values.shutdown.delaySeconds | quote }}]
          volumeMounts:
            {{- include "callfs.volumeMounts" . | nindent 12 }}
      volumes:
        {{- include "callfs.volumes" . | nindent 8 }}
      {{- with .Values.affinity }}
      affinity:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- if $isStateless }}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "callfs.selector" . | nindent 14 }}
      {{- end }}
