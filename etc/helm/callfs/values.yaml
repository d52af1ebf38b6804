# The values of the CallFS chart; see docs/start/kubernetes.rst.

# For a parent chart's "condition: callfs.enabled". The parent's global values have no effect here.
enabled: true

# The resources are named RELEASE-callfs. The first value replaces "callfs", and the second the whole name. Each copy
# of the chart in one release needs its own.
nameOverride: ""
fullnameOverride: ""

# standalone: one node that keeps everything on a volume.
# stateless: nodes that keep everything in an existing PostgreSQL database and bucket.
# An upgrade cannot change the mode.
mode: standalone

# The number of nodes. Standalone mode allows only 1, or 0 to stop the node. By default, stateless mode starts with 3,
# and an upgrade keeps the number that "kubectl scale" has set. With an autoscaler, set "external" to omit the field.
# replicas: 3

# No image is published. Build it from the Dockerfile, and push it to your registry or load it into the cluster.
image:
  repository: callfs
  tag: ""                 # defaults to the chart's appVersion
  pullPolicy: IfNotPresent
imagePullSecrets: []      # such as [{name: registry}]

auth:
  # The administrator's name, which is also the S3 access key.
  rootUser: admin
  # A Secret with the keys root-password, internal-secret, link-secret and key-secret. Each needs a different value of
  # at least 16 characters. To rotate one of the last three, list several values, one per line.
  # By default, the chart generates an immutable Secret once, and "helm uninstall" keeps it. Tools that use
  # "helm template", such as Argo CD, cannot read that Secret back, so they need an existing one.
  existingSecret: ""

# The buckets of CallFS's own S3 API to create if they are missing, such as [uploads, "assets:public"].
buckets: []

# The volume of standalone mode. "helm uninstall" keeps it. Use block storage, because SQLite is unsafe on NFS.
persistence:
  size: 20Gi
  storageClass: ""        # defaults to the cluster's default class
  existingClaim: ""       # replaces size and storageClass

# A CronJob that backs up the metadata and all content to a second volume, and a suspended one that restores them.
backup:
  enabled: false
  schedule: "17 3 * * *"
  keep: {newest: 7, daily: 7, weekly: 4, monthly: 12}
  extraArgs: []           # for "callfs backup"
  # The volume needs room for all content. "helm uninstall" keeps it. If its class binds it only for the first job,
  # "helm --wait" waits until then, so start a job by hand or use an existing claim.
  persistence:
    size: 40Gi
    storageClass: ""
    existingClaim: ""     # replaces size and storageClass
  offsite:
    # A Secret with restic's variables in the key offsite.env. Its other keys, such as a CA for RESTIC_CACERT, appear
    # in /etc/callfs-offsite. The image has neither ssh nor rclone.
    existingSecret: ""
  restore:
    name: ""              # of a backup on the volume; defaults to the newest
    fromOffsite: false    # download the backup to the volume first
    extraArgs: []         # for "callfs restore", such as [--snapshot=ID]

# The database of stateless mode. Allow 8 connections per node, and for twice as many nodes during a rollout.
postgres:
  existingSecret: ""      # a Secret with the connection string of the primary
  secretKey: uri

# The bucket that stores the content in stateless mode.
objectStore:
  bucket: ""
  endpoint: ""            # defaults to AWS
  region: us-east-1
  prefix: ""              # with a trailing slash
  # A Secret with the keys access-key and secret-key. Without it, the nodes use the role of their service account.
  existingSecret: ""
  # Store each file's path with its object, so that the file can be recovered if the database loses it. The bucket's
  # provider can read these paths unless CallFS encrypts the content.
  labels: true

# Let each stateless node keep downloaded content on its machine's disk. A new pod starts with an empty cache.
# The emptyDir's limit is the size plus a tenth plus 256Mi, and the pod requests that much ephemeral-storage unless
# resources has a request or limit for it. For another kind of volume, leave this off, and use extraVolumes with
# s3_cache_path and s3_cache_size in config.backend. Nodes cannot share a cache.
readCache:
  enabled: false
  # Some managed clusters allow a pod at most 10Gi of ephemeral-storage.
  size: 5Gi

# The URL in share links. Defaults to that of the ingress, or else to that of the Service.
externalUrl: ""

# The addresses or networks from which your ingress controller or proxy connects. An ingress needs them, because
# passwords and WebDAV are refused unless a trusted proxy reports HTTPS. Keep the list narrow: any pod within it can
# claim another client's address, and so evade the limits on failed sign-ins.
trustedProxies: []

tls:
  # A Secret of type kubernetes.io/tls, with which the pods serve HTTPS on ports 8443 and 9000. Restart them after each
  # renewal. An ingress controller may need an annotation to connect with HTTPS.
  existingSecret: ""
  # Stateless nodes contact each other at their pod addresses, which a certificate does not cover. With TLS, you must
  # set this to accept that those connections are encrypted but not verified.
  skipPeerVerification: false

# The family of the pods' primary addresses: IPv4 or IPv6.
podIPFamily: IPv4

# The Service for the web UI, REST and WebDAV on port 8443, and for the S3 API on port 9000.
service:
  type: ClusterIP
  annotations: {}
  # NodePort and LoadBalancer need tls.existingSecret. Set this instead if the load balancer terminates TLS.
  allowPlainHttp: false

# SFTP has its own Service on port 2022, so that you can expose it alone.
sftp:
  enabled: false
  service:
    type: ClusterIP
    annotations: {}

# The controller must stream request bodies of any size and wait 660 seconds for a response. Most take that from
# annotations; docs/administer/https.rst lists the requirements for a proxy. Traefik ends an upload after 60 seconds,
# which no annotation changes: start it with --entryPoints.websecure.transport.respondingTimeouts.readTimeout=0.
ingress:
  enabled: false
  className: ""
  annotations: {}
  host: ""                # for the web UI, REST and WebDAV
  s3Host: ""              # optional, for the S3 API with path-style addresses
  tlsSecret: ""           # for both hosts; defaults to the controller's certificate

# Serve metrics within the cluster, without a key, and let the Prometheus Operator collect them.
serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}

shutdown:
  delaySeconds: 5         # how long a terminating pod still accepts connections, while proxies learn of its removal
  timeoutSeconds: 30      # how long it then waits for requests in flight

# Further settings; see docs/reference/configuration.rst. The schema refuses the settings that the chart manages, and
# secrets, which belong in extraEnv. A node checks the values when it starts.
config: {}

# Additions to the pod, in the syntax of Kubernetes. Mount volumes outside of /etc/callfs.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# A node fits its workers, thumbnail decoders and buffers into its CPU and memory limits; 512Mi is enough. It cannot
# see the requests. Without limits.memory here or in config, it plans with three quarters of the machine's memory.
resources:
  requests:
    cpu: 250m
    memory: 512Mi

# The IDs of the image's user. Set each to null if the cluster assigns them, as OpenShift does.
podSecurityContext:
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001

serviceAccount:
  existingName: ""        # use this account instead of creating one
  annotations: {}
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
affinity: {}
