"""The location of the Helm chart, and values that its schema must accept or refuse."""

from tests.support.dockerfile import ROOT

CHART = ROOT / "etc/helm/callfs"

STATELESS = {"mode": "stateless", "postgres": {"existingSecret": "database"}, "objectStore": {"bucket": "content"}}

CACHED = STATELESS | {"readCache": {"enabled": True}}

OPTIONS = {
    "image": {"repository": "team/callfs", "tag": "custom", "pullPolicy": "Always"},
    "imagePullSecrets": [{"name": "registry"}],
    "auth": {"rootUser": "app", "existingSecret": "keys"},
    "buckets": ["uploads", "assets:public"],
    "externalUrl": "https://files.example.org:444",
    "trustedProxies": ["10.42.0.0/24", "fd00::/64"],
    "service": {"type": "LoadBalancer", "allowPlainHttp": True, "annotations": {"owner": "service"}},
    "sftp": {"enabled": True, "service": {"type": "NodePort", "annotations": {"owner": "sftp"}}},
    "ingress": {"enabled": True, "className": "public", "host": "files.example.org", "annotations": {"a": "b"}},
    "serviceMonitor": {"enabled": True, "interval": "1m", "labels": {"release": "prometheus"}},
    "shutdown": {"delaySeconds": 0, "timeoutSeconds": 600},
    "config": {"server": {"page": False, "max_upload_bytes": 10**10}, "backend": {"inline_max_size": 0}},
    "extraEnv": [{"name": "TZ", "value": "UTC"}],
    "extraVolumes": [{"name": "backup", "persistentVolumeClaim": {"claimName": "backup"}}],
    "extraVolumeMounts": [{"name": "backup", "mountPath": "/backup"}],
    "backup": {"enabled": True, "keep": {"monthly": 0}, "offsite": {"existingSecret": "offsite"}},
    "resources": {"limits": {"cpu": 2}},
    "podSecurityContext": {"runAsUser": 1000660000},
    "serviceAccount": {"annotations": {"role": "storage"}},
    "podAnnotations": {"owner": "pod"},
    "podLabels": {"team": "storage"},
    "nodeSelector": {"disk": "ssd"},
    "tolerations": [{"key": "storage", "operator": "Exists"}],
    "affinity": {"nodeAffinity": {}},
}
"""Values that are valid in both modes."""

ACCEPTED = {
    "defaults": {},
    "standalone with options": OPTIONS | {"persistence": {"size": "1Ti", "storageClass": "fast"}},
    "standalone with TLS": {"tls": {"existingSecret": "tls"}, "service": {"type": "LoadBalancer"}},
    "existing claim": {"persistence": {"existingClaim": "files"}, "replicas": 0},
    "stateless": STATELESS,
    "stateless with options": STATELESS | OPTIONS | {"replicas": 8, "podIPFamily": "IPv6"},
    "stateless with a read cache": CACHED,
    "autoscaled": STATELESS | {"replicas": "external"},
    "stateless with TLS": STATELESS | {"tls": {"existingSecret": "tls", "skipPeerVerification": True}},
}

REFUSED = [
    ("replicaCount", {"replicaCount": 2}),
    ("hostname", {"ingress": {"hostname": "files.example.org"}}),
    ("mode", {"mode": "cluster"}),
    ("enabled", {"sftp": {"enabled": "yes"}}),
    ("repository", {"image": {"repository": "callfs:latest"}}),
    ("rootUser", {"auth": {"rootUser": "root"}}),
    ("buckets", {"buckets": ["Uploads"]}),
    ("size", {"persistence": {"size": "1Gi"}}),
    ("runAsUser", {"podSecurityContext": {"runAsUser": 0}}),
    ("replicas", {"replicas": 2}),
    ("replicas", {"replicas": "external"}),
    ("fullnameOverride", {"fullnameOverride": "My Files"}),
    ("annotations", {"serviceAccount": {"existingName": "app", "annotations": {"role": "storage"}}}),
    ("schedule", {"backup": {"schedule": "nightly"}}),
    ("newest", {"backup": {"keep": {"newest": 0}}}),
    ("existingSecret", {"backup": {"restore": {"fromOffsite": True}}}),
    ("postgres", {"postgres": {"existingSecret": "database"}}),
    ("bucket", {"objectStore": {"bucket": "content"}}),
    ("postgres", STATELESS | {"postgres": {"existingSecret": ""}}),
    ("bucket", STATELESS | {"objectStore": {"bucket": ""}}),
    ("existingClaim", STATELESS | {"persistence": {"existingClaim": "files"}}),
    ("size", {"persistence": {"existingClaim": "files", "size": "1Ti"}}),
    ("skipPeerVerification", STATELESS | {"tls": {"existingSecret": "tls"}}),
    ("size", STATELESS | {"readCache": {"enabled": True, "size": "10GiB"}}),
    ("service", {"service": {"type": "LoadBalancer"}}),
    ("host", {"ingress": {"enabled": True}, "trustedProxies": ["10.42.0.1"]}),
    ("trustedProxies", {"ingress": {"enabled": True, "host": "files.example.org"}}),
    ("trustedProxies", {"trustedProxies": ["0.0.0.0/0"]}),
    ("wrokers", {"config": {"server": {"wrokers": 2}}}),
    ("client_secret", {"config": {"auth": {"oidc": {"client_secret": "visible in a ConfigMap"}}}}),
    ("localfs_root_path", STATELESS | {"config": {"backend": {"localfs_root_path": "/tmp"}}}),
]
"""Values with one mistake each, after the name that the error must mention."""
