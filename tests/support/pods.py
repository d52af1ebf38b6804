"""
A stand-in for the kubelet and the Deployment controller, which runs the chart's pods with ``containers.py``.

A pod gets the arguments, environment, user, volumes and read-only root of its manifest, but no seccomp profile or
resource limits. Instead of its own network it has a loopback address, on which alone it listens. Requires root.
"""

import os
import random
import re
import ssl
from contextlib import closing
from signal import SIGKILL, SIGTERM

from tests.support.containers import TIMEOUT_SECONDS, Container
from tests.support.http import Client
from tests.support.waiting import eventually


class Pod(Container):
    """The only container of a pod that the API server has admitted."""

    def __init__(self, deployment, manifest, address):
        self.name = manifest["metadata"]["name"]
        (self._spec,) = manifest["spec"]["containers"]
        self.ports = {each["name"]: each["containerPort"] for each in self._spec.get("ports", ())}
        security = manifest["spec"]["securityContext"]
        assert security["fsGroup"] == security["runAsGroup"], "a container has no supplementary groups"
        service = {
            "command": self._spec["args"],
            "working_dir": self._spec["workingDir"],
            "environment": self._environment(address),
            "user": f"{security['runAsUser']}:{security['runAsGroup']}",
            "read_only": self._spec["securityContext"]["readOnlyRootFilesystem"],
            "volumes": [],
            "tmpfs": [],
        }
        volumes = {each["name"]: each for each in manifest["spec"]["volumes"]}
        for mount in self._spec["volumeMounts"]:
            if mount["mountPath"] == "/tmp":  # a bind mount would hide a source directory below it
                service["tmpfs"].append("/tmp")
                continue
            source = deployment.provide(volumes[mount["name"]], self.name, security["fsGroup"])
            service["volumes"].append(f"{source}:{mount['mountPath']}:{'ro' if mount.get('readOnly') else 'rw'}")
        super().__init__(deployment, service, address)

    def _environment(self, address):
        fields, found = {"metadata.name": self.name, "status.podIP": address}, {}
        for variable in self._spec["env"]:
            if "valueFrom" in variable:
                value = fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
            else:
                value = re.sub(r"\$\((\w+)\)", lambda match: found[match[1]], variable.get("value", ""))
            if variable["name"].endswith("LISTEN_ADDR") and value.startswith(":"):
                value = address + value
            found[variable["name"]] = value
        return found

    def client(self, key, port="api", **options):
        """Return a client of a named port."""
        return Client((self.address, self.ports[port]), key, **options)

    def probe(self, kind):
        """Return whether a probe succeeds. Like the kubelet, it accepts any certificate."""
        probe, tls = self._spec[f"{kind}Probe"], None
        request = probe["httpGet"]
        if request["scheme"] == "HTTPS":
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
        with closing(
            self.client(None, request["port"], tls=tls, timeout_seconds=probe["timeoutSeconds"])
        ) as client:
            try:
                return client.request("GET", request["path"]).status == 200
            except OSError, EOFError:
                return False

    def wait_for_probe(self, kind):
        """Wait until a probe succeeds."""

        def succeeds():
            assert self.running, self.log
            return "listening on" in self.log and self.probe(kind)

        eventually(succeeds, within_seconds=TIMEOUT_SECONDS, what=f"the {kind} of {self.name}")

    def terminate(self):
        """Run the preStop hook, and then send SIGTERM."""
        done = self.exec(*self._spec["lifecycle"]["preStop"]["exec"]["command"])
        assert done.returncode == 0, done.stderr
        self.signal(SIGTERM)


class Deployment:
    """
    The pods of a Deployment, and the host of their volumes.

    :ivar ready: the pods to which a Service would send requests. Other threads may read it.
    """

    def __init__(self, namespace, name, folder):
        self.folder = folder
        self.ready = ()
        self._namespace = namespace
        self._name = name
        self._all = []
        self._subnet = f"127.{random.randrange(1, 255)}.{random.randrange(256)}"
        self.path("/etc").mkdir(parents=True)
        self.path("/etc/hosts").write_text("127.0.0.1 localhost\n")

    def path(self, source):
        """Return the location of a volume or a host path."""
        return self.folder / source.lstrip("/")

    def provide(self, volume, pod_name, group):
        """Prepare a volume that belongs to root and the pod's ``fsGroup``, and return its name for :meth:`path`."""
        source = f"{pod_name}/{volume['name']}"
        if claim := volume.get("persistentVolumeClaim"):
            source = self._namespace.get("pvc", claim["claimName"])["metadata"]["uid"]
        directory = self.path(source)
        directory.mkdir(parents=True, exist_ok=True)
        os.chown(directory, 0, group)
        directory.chmod(0o2775)
        if projected := volume.get("projected"):
            for name, text in self._projected_files(projected["sources"]):
                (directory / name).write_text(text)
                (directory / name).chmod(projected["defaultMode"])
        return source

    def _projected_files(self, sources):
        for source in sources:
            if "configMap" in source:
                yield from self._namespace.get("configmap", source["configMap"]["name"])["data"].items()
            else:
                values = self._namespace.secret(source["secret"]["name"])
                items = source["secret"].get("items") or [{"key": key, "path": key} for key in values]
                yield from ((item["path"], values[item["key"]]) for item in items)

    def start_pod(self):
        """Start a pod with a new name and address, and wait for its startup probe."""
        manifest = self._namespace.create(self._namespace.pod_manifest(self._name))
        pod = Pod(self, manifest, f"{self._subnet}.{len(self._all) + 1}")
        self._all.append(pod.start())
        pod.wait_for_probe("startup")
        return pod

    def run_job(self, name):
        """Run the pod of a Job, which must succeed, and return it. The Service's name leads to a ready pod."""
        job = self._namespace.get("job", name)
        service = f"{self._name}.{job['metadata']['namespace']}.svc"
        hosts = "".join(f"{each.address} {service}\n" for each in self.ready[:1])
        self.path("/etc/hosts").write_text(f"127.0.0.1 localhost\n{hosts}")
        template = job["spec"]["template"]
        template["metadata"]["generateName"] = f"{name}-"
        manifest = self._namespace.create({"apiVersion": "v1", "kind": "Pod", **template})
        pod = Pod(self, manifest, f"{self._subnet}.{len(self._all) + 1}")
        self._all.append(pod.start())
        assert pod.wait() == 0, pod.log
        return pod

    def roll_out(self):
        """Replace all pods according to the Deployment's strategy, and return the new ones."""
        spec, old = self._namespace.get("deployment", self._name)["spec"], list(self.ready)
        if spec["strategy"]["type"] == "Recreate":
            while old:
                self._remove(old.pop())
        else:
            assert spec["strategy"]["rollingUpdate"] == {"maxSurge": 1, "maxUnavailable": 0}
        for _ in range(spec["replicas"]):
            pod = self.start_pod()
            pod.wait_for_probe("readiness")
            self.ready += (pod,)
            if old:
                self._remove(old.pop())
        assert not old, "scaling down is not supported"
        return self.ready

    def _remove(self, pod):
        self.ready = tuple(each for each in self.ready if each is not pod)
        pod.terminate()
        assert pod.wait() == 0, pod.log

    def close(self):
        """Kill all pods."""
        self.ready = ()
        for each in self._all:
            each.stop(SIGKILL)
