"""
A real Kubernetes API server with etcd on loopback, and Helm and kubectl as its clients.

It has no controllers and no kubelet, so it validates and stores objects but runs nothing; see ``pods.py``.
"""

import base64
import json
import os
import secrets
import shutil
import subprocess
import sys
from contextlib import closing

from callfs.cli.tls import self_signed_pair
from tests.support.dockerfile import ROOT
from tests.support.forking import die_with_parent
from tests.support.http import Client, Trust
from tests.support.ports import free_port
from tests.support.waiting import eventually

_PATH = os.pathsep.join([f"{sys.prefix}/kubernetes/bin", *os.get_exec_path()])


class ApiServer:
    """An API server and its etcd, with their files in ``directory``."""

    def __init__(self, directory):
        self._directory = directory
        self._port = free_port()
        self._token = secrets.token_hex(16)
        self._cert_file = directory / "server.crt"
        self._log = directory / "log"
        self._processes = []

    def start(self):
        """Start both servers, and wait until the API is ready."""
        for name in ("helm", "kubectl", "kube-apiserver", "etcd"):
            assert shutil.which(name, path=_PATH), (
                f"{name} is missing: run 'etc/dev/require-kubernetes {sys.prefix}'"
            )
        certificate, key = self_signed_pair(["127.0.0.1"], days=2)
        self._cert_file.write_text(certificate)
        (self._directory / "server.key").write_text(key)
        (self._directory / "tokens.csv").write_text(f"{self._token},admin,admin,system:masters\n")
        etcd_url, peer_url = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
        self._spawn(
            "etcd",
            "--data-dir=etcd",
            f"--listen-client-urls={etcd_url}",
            f"--advertise-client-urls={etcd_url}",
            f"--listen-peer-urls={peer_url}",
            f"--initial-advertise-peer-urls={peer_url}",
            f"--initial-cluster=default={peer_url}",
        )
        self._spawn(
            "kube-apiserver",
            f"--etcd-servers={etcd_url}",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",  # the others refuse a loopback address
            f"--secure-port={self._port}",
            "--tls-cert-file=server.crt",
            "--tls-private-key-file=server.key",
            "--token-auth-file=tokens.csv",
            "--authorization-mode=RBAC",
            f"--service-account-issuer=https://127.0.0.1:{self._port}",
            "--service-account-key-file=server.crt",
            "--service-account-signing-key-file=server.key",
            "--service-cluster-ip-range=192.0.2.0/24",
        )
        eventually(lambda: self.serves("/readyz"), within_seconds=90, what="a ready API server")
        return self

    def _spawn(self, *command):
        with self._log.open("ab") as log:
            process = subprocess.Popen(
                command,
                cwd=self._directory,
                env={"PATH": _PATH},
                stdout=log,
                stderr=log,
                preexec_fn=die_with_parent,
            )
        self._processes.append(process)

    def serves(self, path):
        """Return whether a GET request succeeds."""
        assert all(each.poll() is None for each in self._processes), self._log.read_text()[-4000:]
        try:
            with closing(Client(("127.0.0.1", self._port), self._token, tls=Trust(str(self._cert_file)))) as client:
                return client.request("GET", path).status == 200
        except OSError, EOFError:
            return False

    def kubeconfig(self, namespace):
        """Return an administrator's client configuration."""
        cluster = {"server": f"https://127.0.0.1:{self._port}", "certificate-authority": str(self._cert_file)}
        return {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self._token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": namespace}}],
            "current-context": "test",
        }

    def close(self):
        """Stop both servers."""
        for each in reversed(self._processes):
            each.kill()
            each.wait(10)


class Namespace:
    """
    A new namespace that enforces the restricted Pod Security Standard, and a shell whose commands use it.

    :ivar directory: the shell's working directory, which has the source's ``etc``.
    :ivar environment: the shell's variables. None is inherited, so no command can find the developer's clusters.
    """

    def __init__(self, server, directory):
        name = f"test-{secrets.token_hex(4)}"
        self.directory = directory
        shutil.copytree(ROOT / "etc", directory / "etc")
        kubeconfig = directory / "kubeconfig"
        kubeconfig.touch(0o600)
        kubeconfig.write_text(json.dumps(server.kubeconfig(name)))
        self.environment = {"PATH": _PATH, "HOME": str(directory), "KUBECONFIG": str(kubeconfig)}
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.create({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": labels}})

    def _shell(self, script, document):
        return subprocess.run(
            ["bash", "--norc", "-euo", "pipefail", "-c", script],
            cwd=self.directory,
            env=self.environment,
            input=json.dumps(document or {}),
            capture_output=True,
            text=True,
            timeout=120,
        )

    def run(self, script, document=None):
        """Run commands that must succeed, with a JSON document as their input, and return their output."""
        done = self._shell(script, document)
        assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}"
        return done.stdout

    def refused(self, script, document=None):
        """Run a command that must fail, and return its error message."""
        done = self._shell(script, document)
        assert done.returncode != 0, f"{script}\n{done.stdout}"
        return done.stderr

    def create(self, manifest):
        """Create an object, and return it as stored."""
        return json.loads(self.run("kubectl create --output json --filename -", manifest))

    def get(self, kind, name=""):
        """Return an object, or the list object of a kind."""
        return json.loads(self.run(f"kubectl get {kind} {name} --output json"))

    def create_secret(self, name, values):
        """Create a Secret from text values."""
        self.create({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": values})

    def secret(self, name):
        """Return the values of a Secret as text."""
        return {key: base64.b64decode(value).decode() for key, value in self.get("secret", name)["data"].items()}

    def pod_manifest(self, deployment):
        """Return a pod as a Deployment would create it. Pod Security refuses only pods, not their Deployments."""
        template = self.get("deployment", deployment)["spec"]["template"]
        template["metadata"]["generateName"] = f"{deployment}-"
        return {"apiVersion": "v1", "kind": "Pod", **template}
