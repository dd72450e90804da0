"""Starts processes on loopback and stops them when the test ends."""

import copy
import json
import os
import shutil
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from harness import free_port, tool

TIMEOUT = 120


def run(*command: str | Path, stdin: str = "", check: bool = True) -> str:
    """Returns the command's output, or its error output if it fails and `check` is false."""
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=1800, check=False)
    assert not (check and done.returncode), f"{command} failed:\n{done.stdout}{done.stderr}"
    return done.stderr if done.returncode else done.stdout


def fetch(port: int, path: str, method: str = "GET", body: bytes | None = None) -> bytes:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    request = urllib.request.Request(f"http://127.0.0.1:{port}{path}", body, method=method)
    with opener.open(request, timeout=TIMEOUT) as response:
        return bytes(response.read())


def wait_for[T](description: str, attempt: Callable[[], T]) -> T:
    """Retries until the attempt returns a true value, ignoring network errors."""
    deadline = time.monotonic() + TIMEOUT
    last_error = None
    while time.monotonic() < deadline:
        try:
            if result := attempt():
                return result
        except OSError as error:
            last_error = error
        time.sleep(0.3)
    raise AssertionError(f"timed out waiting until {description}") from last_error


class Servers:
    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.directory = directory
        self.stack = stack

    def start(self, name: str, *command: str | Path, **environment: str) -> None:
        """Starts a process, and prints the end of its log if the test fails."""
        log = self.directory / f"{name}.log"
        with log.open("w") as output:
            process = subprocess.Popen(command, stdout=output, stderr=output, env=os.environ | environment)

        def stop(failure: object, *_: object) -> None:
            process.kill()
            process.wait()
            if failure:
                print(f"--- {name}", *log.read_text().splitlines()[-5:], sep="\n", file=sys.stderr)

        self.stack.push(stop)


class ApiServer:
    """A Kubernetes API server without nodes. `credentials` is laid out like a pod's ServiceAccount volume."""

    def __init__(self, servers: Servers) -> None:
        self.port = free_port()
        self.credentials = directory = servers.directory / "kubernetes"
        self.kubeconfig = directory / "kubeconfig"
        directory.mkdir()
        (directory / "token").write_text("test")
        (directory / "tokens.csv").write_text("test,admin,admin,system:masters\n")
        run("openssl", "genrsa", "-out", directory / "sa.key", "2048")
        etcd = f"http://127.0.0.1:{free_port()}"
        servers.start(
            "etcd",
            tool("etcd"),
            f"--data-dir={directory}/etcd",
            f"--listen-client-urls={etcd}",
            f"--advertise-client-urls={etcd}",
            f"--listen-peer-urls=http://127.0.0.1:{free_port()}",
            "--unsafe-no-fsync",
        )
        servers.start(
            "kube-apiserver",
            tool("kube-apiserver"),
            f"--etcd-servers={etcd}",
            "--bind-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            f"--secure-port={self.port}",
            f"--cert-dir={directory}",
            f"--token-auth-file={directory}/tokens.csv",
            "--service-account-issuer=https://kubernetes.default.svc",
            f"--service-account-key-file={directory}/sa.key",
            f"--service-account-signing-key-file={directory}/sa.key",
            "--service-cluster-ip-range=10.96.0.0/16",
            "--disable-admission-plugins=ServiceAccount",
        )
        cluster = {"server": f"https://127.0.0.1:{self.port}", "certificate-authority": f"{directory}/apiserver.crt"}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": "test"}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.kubeconfig.write_text(json.dumps(config))
        self._kubectl = [tool("kubectl"), f"--kubeconfig={self.kubeconfig}", f"--cache-dir={directory}/cache"]
        wait_for("the API server is ready", lambda: self.kubectl("get", "--raw=/readyz", check=False) == "ok")
        wait_for("the default namespace exists", lambda: "Active" in self.kubectl("get", "ns/default", check=False))
        shutil.copy(directory / "apiserver.crt", directory / "ca.crt")

    def kubectl(self, *arguments: str, stdin: str = "", check: bool = True) -> str:
        return run(*self._kubectl, *arguments, stdin=stdin, check=check)

    def parse(self, manifest: str) -> Any:
        return json.loads(
            self.kubectl("create", "-f-", "--dry-run=client", "--validate=false", "-ojson", stdin=manifest)
        )

    def create_running_pod(self, template: Any, namespace: str, name: str, ports: dict[str, int]) -> None:
        """Creates a pod on 127.0.0.1. Container ports that are not in `ports` are moved to unused ports."""
        pod = copy.deepcopy(template) | {"apiVersion": "v1", "kind": "Pod"}
        pod["metadata"] |= {"namespace": namespace, "name": name}
        pod["spec"].setdefault("serviceAccountName", "default")
        for container in pod["spec"]["containers"] + pod["spec"].get("initContainers", []):
            for declared in container.get("ports", []):
                declared["containerPort"] = ports.get(declared["name"]) or free_port()
        self.kubectl("create", "-f-", "--validate=false", stdin=json.dumps(pod))
        status = json.dumps({"status": {"phase": "Running", "podIP": "127.0.0.1"}})
        self.kubectl("patch", "pod", name, "-n", namespace, "--subresource=status", "--type=merge", "-p", status)
