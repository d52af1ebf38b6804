"""The Helm chart and its guide, against a real API server and with real nodes. No kubelet runs the pods."""

import json
import random
import secrets
import shlex
import shutil
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from threading import Event

import boto3
import psycopg
import pytest
import yaml
from botocore.config import Config

import callfs
from callfs.cli.tls import self_signed_pair
from tests.support import postgres
from tests.support.containers import IMAGE
from tests.support.helm_chart import ACCEPTED, CHART, OPTIONS, REFUSED, STATELESS
from tests.support.kubernetes import ApiServer, Namespace
from tests.support.manual import block
from tests.support.pods import Deployment
from tests.support.waiting import eventually, pace

pytestmark = [pytest.mark.full, pytest.mark.tools, pytest.mark.timeout(300)]

INSTALL = "helm install callfs etc/helm/callfs --values -"
UPGRADE = "helm upgrade callfs etc/helm/callfs --reset-then-reuse-values --values -"
TEMPLATE = "helm template callfs etc/helm/callfs --values -"

SERVICE_MONITOR = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: servicemonitors.monitoring.coreos.com}
spec:
  group: monitoring.coreos.com
  scope: Namespaced
  names: {kind: ServiceMonitor, plural: servicemonitors}
  versions:
    - name: v1
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
"""
"""A stand-in for the Prometheus Operator's definition, which accepts any fields."""


@pytest.fixture(scope="module")
def api_server(tmp_path_factory):
    with closing(ApiServer(tmp_path_factory.mktemp("kubernetes"))) as server:
        Namespace(server.start(), tmp_path_factory.mktemp("shell")).create(yaml.safe_load(SERVICE_MONITOR))
        eventually(lambda: server.serves("/apis/monitoring.coreos.com/v1"), what="the ServiceMonitor API")
        yield server


@pytest.fixture
def namespace(api_server, tmp_path):
    namespace = Namespace(api_server, tmp_path / "shell")
    namespace.environment["IMAGE"] = "callfs"
    return namespace


@pytest.fixture
def deployment(namespace, tmp_path, needs_root):
    with closing(Deployment(namespace, "callfs", tmp_path / "pods")) as deployment:
        yield deployment


@pytest.fixture
def database(needs_postgres):
    with postgres.running(durable=True) as server:
        yield server


@pytest.fixture
def standalone(namespace):
    """Install the guide's single node."""
    output = namespace.run(block("kubernetes", "helm install", section="Run one node"))
    assert output.endswith(password(namespace))


@pytest.fixture
def stateless(namespace, database, minio):
    """Install the guide's stateless nodes."""
    bucket = f"content-{secrets.token_hex(4)}"
    minio.client().create_bucket(Bucket=bucket)
    namespace.environment |= {
        "DSN": database.dsn(),
        "BUCKET": bucket,
        "ENDPOINT": minio.endpoint,
        "REGION": "us-east-1",
        "ACCESS_KEY": minio.access_key,
        "SECRET_KEY": minio.secret_key,
    }
    namespace.run(block("kubernetes", "mode=stateless"))


def password(namespace):
    return namespace.secret("callfs")["root-password"]


def settings(namespace):
    return yaml.safe_load(namespace.get("configmap", "callfs")["data"]["config.yaml"])


# The manifests


@pytest.mark.parametrize("case", ACCEPTED)
def test_lint_install_and_upgrade(namespace, case):
    values = ACCEPTED[case]
    namespace.run("helm lint --strict etc/helm/callfs --values -", values)
    namespace.run(f"{TEMPLATE} | kubectl create --dry-run=server --validate=strict --filename -", values)
    namespace.run(INSTALL, values)
    manifest = namespace.pod_manifest("callfs")
    pod = namespace.create(manifest)
    ports = {each["name"] for each in pod["spec"]["containers"][0]["ports"]}
    services = [each["spec"] for each in namespace.get("services")["items"]]
    assert {port["targetPort"] for each in services for port in each["ports"]} == ports
    assert all(each["selector"].items() <= pod["metadata"]["labels"].items() for each in services)
    namespace.run(UPGRADE)
    assert namespace.pod_manifest("callfs") == manifest, "an upgrade without changes would replace the pods"


@pytest.mark.parametrize(("name", "values"), REFUSED)
def test_schema_refuses(namespace, name, values):
    error = namespace.refused(INSTALL, values)
    assert "schema" in error
    assert name in error


def test_default_pod(namespace):
    namespace.run(INSTALL)
    pod = namespace.pod_manifest("callfs")
    (container,) = pod["spec"]["containers"]
    assert container["image"] == f"callfs:{callfs.__version__}"
    assert "{runAsUser}:{runAsGroup}".format(**pod["spec"]["securityContext"]) == IMAGE.user
    assert container["securityContext"]["readOnlyRootFilesystem"]
    assert not pod["spec"]["enableServiceLinks"]
    # The admission of the chart's pods means something only if the namespace refuses others.
    del container["securityContext"]
    assert "violates PodSecurity" in namespace.refused("kubectl create --dry-run=server --filename -", pod)


def test_options_take_effect(namespace):
    namespace.run(INSTALL, ACCEPTED["stateless with options"])
    pod = namespace.pod_manifest("callfs")
    (container,) = pod["spec"]["containers"]
    assert namespace.get("deployment", "callfs")["spec"]["replicas"] == 8
    for field in ("imagePullSecrets", "nodeSelector", "tolerations", "affinity"):
        assert pod["spec"][field] == OPTIONS[field]
    assert container["image"] == "team/callfs:custom"
    assert container["env"][-1:] == OPTIONS["extraEnv"]
    assert container["volumeMounts"][-1:] == OPTIONS["extraVolumeMounts"]
    assert "http://[$(POD_IP)]:8443" in [each.get("value") for each in container["env"]]

    config = settings(namespace)
    assert config["backend"]["s3_labels"] is True
    for section, values in OPTIONS["config"].items():
        assert values.items() <= config[section].items()
    assert pod["spec"]["terminationGracePeriodSeconds"] > config["server"]["shutdown_timeout"] == 600

    budget, monitor = (namespace.get(kind, "callfs")["spec"] for kind in ("pdb", "servicemonitor"))
    metrics = namespace.get("service", "callfs-metrics")
    assert budget["selector"]["matchLabels"].items() <= pod["metadata"]["labels"].items()
    assert monitor["selector"]["matchLabels"].items() <= metrics["metadata"]["labels"].items()
    assert monitor["endpoints"][0]["port"] == metrics["spec"]["ports"][0]["name"]


def test_existing_claim_and_stopped_node(namespace):
    namespace.run(INSTALL, ACCEPTED["existing claim"])
    spec = namespace.get("deployment", "callfs")["spec"]
    assert spec["replicas"] == 0
    assert {"name": "data", "persistentVolumeClaim": {"claimName": "files"}} in spec["template"]["spec"]["volumes"]
    assert namespace.get("pvc")["items"] == []


def test_secrets_and_volume_outlive_the_release(namespace):
    notes = namespace.run(INSTALL)
    keys, claim_id = namespace.secret("callfs"), namespace.get("pvc", "callfs")["metadata"]["uid"]
    assert len(set(keys.values())) == 4
    for command in (UPGRADE, "helm rollback callfs 1", "helm uninstall callfs", INSTALL):
        namespace.run(command)
        claim = namespace.get("pvc", "callfs")["metadata"]
        assert (claim["uid"], claim.get("deletionTimestamp")) == (claim_id, None), command
        assert namespace.secret("callfs") == keys, command
    assert "immutable" in namespace.refused(f"{TEMPLATE} | kubectl apply --filename -")
    (command,) = [line for line in notes.splitlines() if "get secret" in line]
    assert namespace.run(command) == keys["root-password"]


def test_upgrade_that_forgets_the_mode(namespace):
    namespace.run(INSTALL, STATELESS)
    assert "is in stateless mode" in namespace.refused("helm upgrade callfs etc/helm/callfs --set image.tag=new")


def test_ingress(standalone, namespace):
    (namespace.directory / "ingress.yaml").write_text(block("kubernetes", "s3Host"))
    namespace.run(block("kubernetes", "--values ingress.yaml"))
    ingress = namespace.get("ingress", "callfs")["spec"]
    backends = {each["host"]: each["http"]["paths"][0]["backend"]["service"] for each in ingress["rules"]}
    assert backends == {
        "files.example.org": {"name": "callfs", "port": {"name": "api"}},
        "s3.example.org": {"name": "callfs", "port": {"name": "s3"}},
    }
    assert ingress["tls"] == [{"hosts": list(backends), "secretName": "callfs-tls"}]
    server = settings(namespace)["server"]
    assert (server["external_url"], server["trusted_proxies"]) == ("https://files.example.org", ["10.42.0.0/24"])
    assert settings(namespace)["s3"]["external_url"] == "https://s3.example.org"
    assert "its own host name" in namespace.refused(UPGRADE, {"ingress": {"s3Host": "files.example.org"}})


def test_changes_replace_the_pods(standalone, namespace):
    for command in (block("kubernetes", "auth_failures"), block("kubernetes", "rollout restart")):
        before = namespace.pod_manifest("callfs")
        namespace.run(command)
        assert namespace.pod_manifest("callfs") != before
    assert settings(namespace)["limits"] == {"auth_failures": 5}


def test_as_a_dependency(namespace):
    parent = namespace.directory / "app"
    shutil.copytree(CHART, parent / "charts/callfs")
    version = yaml.safe_load((CHART / "Chart.yaml").read_text())["version"]
    copies = [
        {"name": "callfs", "version": version, "alias": each, "condition": f"{each}.enabled"} for each in "ab"
    ]
    chart = {"apiVersion": "v2", "name": "app", "version": "1.0.0", "dependencies": copies}
    (parent / "Chart.yaml").write_text(json.dumps(chart))
    first = {
        "fullnameOverride": "files",
        "serviceAccount": {"existingName": "app"},
        "serviceMonitor": {"enabled": True},
    }
    namespace.run("kubectl create serviceaccount app")
    namespace.run(
        "helm install shop ./app --values -", {"global": {"team": "x"}, "a": first, "b": {"enabled": False}}
    )
    for kind, name in (("deployments", "files"), ("serviceaccounts", "app")):
        assert [each["metadata"]["name"] for each in namespace.get(kind)["items"]] == [name]
    pod = namespace.create(namespace.pod_manifest("files"))
    assert (pod["spec"]["serviceAccountName"], pod["spec"]["automountServiceAccountToken"]) == ("app", False)
    label = namespace.get("servicemonitor", "files")["spec"]["jobLabel"]
    assert "callfs" in namespace.get("service", "files-metrics")["metadata"]["labels"][label]

    upgrade = "helm upgrade shop ./app --reset-then-reuse-values --values -"
    namespace.run(upgrade, {"b": {"enabled": True, "nameOverride": "media"}})
    assert (
        not namespace.get("service", "shop-media")["spec"]["selector"].items() <= pod["metadata"]["labels"].items()
    )
    assert "are named files" in namespace.refused(upgrade, {"a": {"fullnameOverride": "other"}})
    assert "condition: callfs.enabled" in namespace.refused(INSTALL, {"enabled": False})


@pytest.mark.parametrize("case", ["stateless", "autoscaled"])
def test_an_upgrade_keeps_the_scale(namespace, case):
    namespace.run(INSTALL, ACCEPTED[case])
    namespace.run("kubectl scale deployment/callfs --replicas 5")
    namespace.run(UPGRADE, {"image": {"tag": "new"}})
    assert namespace.get("deployment", "callfs")["spec"]["replicas"] == 5
    assert ("replicas:" in namespace.run(TEMPLATE, ACCEPTED[case])) == (case == "stateless")


def test_another_minor_version_replaces_all_pods(namespace):
    def unavailable_with(tag):
        namespace.run(
            f"helm upgrade --install callfs etc/helm/callfs --set image.tag={tag} --values -", ACCEPTED["stateless"]
        )
        return namespace.get("deployment", "callfs")["spec"]["strategy"]["rollingUpdate"]["maxUnavailable"]

    tags = ("0.8.0", "0.8.1", "0.9.0", "0.9.0", "0.10.0-rc1", "latest")
    assert [unavailable_with(tag) for tag in tags] == [0, 0, "100%", 0, "100%", "100%"]
    namespace.run("kubectl label deployment callfs --overwrite app.kubernetes.io/version=0.7.0")
    namespace.run("helm upgrade callfs etc/helm/callfs --reuse-values --force-conflicts")
    assert namespace.get("deployment", "callfs")["spec"]["strategy"]["rollingUpdate"]["maxUnavailable"] == "100%"


def test_the_backup_runs_beside_the_node_but_gets_no_requests(namespace):
    namespace.run(INSTALL, ACCEPTED["standalone with options"])
    pod = namespace.get("cronjob", "callfs-backup")["spec"]["jobTemplate"]["spec"]["template"]
    selector = namespace.get("service", "callfs")["spec"]["selector"]
    (rule,) = pod["spec"]["affinity"]["podAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    assert rule["labelSelector"]["matchLabels"] == selector
    assert not selector.items() <= pod["metadata"]["labels"].items()
    assert [each["spec"]["suspend"] for each in namespace.get("cronjobs")["items"]] == [False, True]


# The nodes


def content_of(path):
    return path.encode() * 2000  # too large to be stored inline


@contextmanager
def load(deployment, key):
    """Write and read files through the ready pods, without retries. Afterward, check that all files remain."""
    paths, finished = [], Event()

    def connect():
        pods = eventually(lambda: deployment.ready, within_seconds=90, what="a ready pod")
        return closing(random.choice(pods).client(key))

    def write():
        while not finished.is_set():
            path = f"/{secrets.token_hex(8)}"
            with connect() as client:
                paths.append(client.stored(path, content_of(path)))
            with connect() as client:
                assert client.content(path) == content_of(path)
            pace(0.05)  # leave CPU time for the starting nodes

    def wait_for_writes():
        count = len(paths) + 10
        eventually(lambda: len(paths) >= count or any(each.done() for each in writers), what="more writes")

    with ThreadPoolExecutor(2) as pool:
        writers = [pool.submit(write) for _ in range(2)]
        try:
            wait_for_writes()
            yield
            wait_for_writes()
        finally:
            finished.set()
    for each in writers:
        each.result()
    with connect() as client:
        assert [path for path in paths if client.content(path) != content_of(path)] == []


def replace_under_load(namespace, deployment):
    """Start the pods, add a user, and replace the pods through an upgrade. Return the new pods."""
    first, *_ = deployment.roll_out()
    command = block("kubernetes", "kubectl exec").removeprefix("kubectl exec deployment/callfs -- ")
    done = first.exec(*shlex.split(command))
    assert done.returncode == 0, done.stderr
    with load(deployment, password(namespace)):
        namespace.run(block("kubernetes", "auth_failures"))
        pods = deployment.roll_out()
    assert "alice" in pods[0].exec("callfs", "user", "list").stdout
    for pod in pods:
        assert pod.probe("liveness")
        assert "configuration_warning" not in pod.log
    return pods


def assert_healthy_cluster(pods):
    """Check that the status needs no action, and lists only these nodes."""

    def complete_status():
        done = pods[0].exec("callfs", "status", "--json")
        return "assessment_incomplete" not in done.stdout and done

    done = eventually(complete_status, within_seconds=60, what="a complete status")
    assert done.returncode == 0, done.stdout + done.stderr
    assert {each["instance_id"] for each in json.loads(done.stdout)["nodes"]} == {pod.name for pod in pods}


def test_replace_a_single_node(standalone, namespace, deployment):
    (pod,) = replace_under_load(namespace, deployment)
    assert "foreign_files_found" not in pod.log


def test_replace_stateless_nodes(stateless, namespace, deployment):
    pods = replace_under_load(namespace, deployment)
    assert len(pods) == 3
    assert_healthy_cluster(pods)
    done = pods[0].exec("callfs", "fsck", "--adopt-unclaimed")
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize("source", ["volume", "repository"])
@pytest.mark.parametrize("mode", ["standalone", "stateless"])
def test_back_up_and_restore(request, namespace, deployment, minio, mode, source):
    request.getfixturevalue(mode)
    namespace.run(UPGRADE, {"replicas": 1, "config": {"server": {"workers": 1}}})
    (pod,), key, content = deployment.roll_out(), password(namespace), random.randbytes(100_000)
    with closing(pod.client(key)) as client:
        client.stored("/file", content)
    namespace.run(block("kubernetes", "first-backup"))
    deployment.run_job("first-backup")
    restore, lost_claims = block("kubernetes", "create job restore"), []
    if source == "repository":
        (namespace.directory / "offsite.env").write_text(
            f"RESTIC_REPOSITORY=s3:{minio.endpoint}/offsite-{secrets.token_hex(4)}\nRESTIC_PASSWORD=for-restic\n"
            f"AWS_ACCESS_KEY_ID={minio.access_key}\nAWS_SECRET_ACCESS_KEY={minio.secret_key}\n"
        )
        namespace.run(block("kubernetes", "restic init"))
        namespace.run("kubectl create job nightly --from=cronjob/callfs-backup")
        assert "Sent to" in deployment.run_job("nightly").log
        restore = restore.replace("replicas=0", "replicas=0 --set backup.restore.fromOffsite=true")
        lost_claims.append("callfs-backup")
    eventually(lambda: "/var/backups" in pod.exec("callfs", "status", "--json").stdout, what="the backup's record")

    deployment.close()
    values = json.loads(namespace.run("helm get values callfs --output json"))
    namespace.run("helm uninstall callfs; kubectl delete secret callfs")
    if mode == "stateless":
        values["objectStore"]["bucket"] += "-new"
        minio.client().create_bucket(Bucket=values["objectStore"]["bucket"])
        with psycopg.connect(namespace.environment["DSN"]) as connection:
            connection.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public")
    else:
        lost_claims.append("callfs")
    for claim in lost_claims:
        shutil.rmtree(deployment.path(namespace.get("pvc", claim)["metadata"]["uid"]))
    (namespace.directory / "values.yaml").write_text(json.dumps(values))
    namespace.run(restore)
    deployment.run_job("restore")
    namespace.run(block("kubernetes", "--reset-values"))
    (pod,) = deployment.roll_out()
    with closing(pod.client(key)) as client:
        assert client.content("/file") == content
        client.stored("/new", content)
    namespace.run("kubectl create job next --from=cronjob/callfs-backup")
    deployment.run_job("next")
    if mode == "stateless":  # the other mode rightly warns that the test's volumes share a disk
        eventually(lambda: pod.exec("callfs", "status").returncode == 0, within_seconds=30, what="a calm status")


def test_upload_finishes_during_termination(standalone, namespace, deployment):
    (pod,) = deployment.roll_out()

    def body():
        yield b"before"
        pod.terminate()
        eventually(lambda: '"stopping"' in pod.log, what="the shutdown")
        yield b"after"

    with closing(pod.client(password(namespace))) as client:
        assert client.put("/file", body()).status == 201
    assert pod.wait() == 0


def test_database_outage_fails_only_readiness(stateless, database, deployment):
    database.kill()
    pod = deployment.start_pod()
    assert (pod.probe("liveness"), pod.probe("readiness")) == (True, False)
    database.start()
    pod.wait_for_probe("readiness")
    database.kill()
    assert (pod.probe("liveness"), pod.probe("readiness")) == (True, False)


def test_stateless_nodes_with_tls(stateless, namespace, deployment):
    certificate, key = self_signed_pair(["files.example.org"], days=365)
    namespace.create_secret("tls", {"tls.crt": certificate, "tls.key": key})
    namespace.run(UPGRADE, {"replicas": 2, "tls": {"existingSecret": "tls", "skipPeerVerification": True}})
    pods = deployment.roll_out()
    assert pods[0].service["environment"]["CALLFS_INSTANCE_DISCOVERY__ADVERTISE_URL"].startswith("https://")
    assert_healthy_cluster(pods)


def test_all_ports_with_an_existing_secret(namespace, deployment):
    keys = {
        name: secrets.token_hex(16) for name in ("root-password", "internal-secret", "link-secret", "key-secret")
    }
    namespace.create_secret("keys", keys)
    namespace.run(
        INSTALL, {name: OPTIONS[name] for name in ("auth", "buckets", "sftp", "serviceMonitor", "config")}
    )
    assert "NotFound" in namespace.refused("kubectl get secret callfs")
    (pod,) = deployment.roll_out()
    s3 = boto3.client(
        "s3",
        endpoint_url=f"http://{pod.address}:{pod.ports['s3']}",
        region_name="us-east-1",
        aws_access_key_id="app",
        aws_secret_access_key=keys["root-password"],
        config=Config(proxies={}),
    )
    with closing(s3):
        assert [each["Name"] for each in s3.list_buckets()["Buckets"]] == ["assets", "uploads"]
    with closing(pod.client(None, "metrics")) as client:
        assert b"callfs_ready" in client.request("GET", "/metrics").body
    with socket.create_connection((pod.address, pod.ports["sftp"]), timeout=30) as connection:
        assert connection.recv(256).startswith(b"SSH-2.0-")
