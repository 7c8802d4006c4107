"""Runs the clusters of deploy/compose.yaml and deploy/kubernetes.yaml without a container engine.

Bubblewrap gives each node the manifest's command, environment, host name, user id and mounts, on a read-only
root. The nodes share one network, so each has a loopback address in place of 0.0.0.0 and 127.0.0.1.
"""

import json
import os
import random
import re
import shutil
import signal
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import tomllib
import yaml
from harness.runner import Suite, options, run_suites, workspace
from rig import PATIENT, SMALL, TIMEOUT_SECONDS, Cluster, until

DEPLOY = Path(__file__).resolve().parents[3] / "deploy"
IMAGE = dict(re.findall(r"^([A-Z]+) (.*)", (DEPLOY / "Containerfile").read_text(), re.M))
VERSION = tomllib.loads((DEPLOY.parent / "Cargo.toml").read_text())["workspace"]["package"]["version"]
NAMESPACE = "streams"
#: The only settings that the manifests do not give. They let six nodes share a small machine.
SHARING = [f"--set={it}" for it in [*SMALL, PATIENT] if not it.startswith("admin.")]


@dataclass
class Container:
    image: str
    hostname: str
    #: What resolves to it.
    names: list
    command: list
    env: dict
    user: str
    #: The text of each mounted file, by its path.
    files: dict
    #: The paths of its volumes, by their names.
    volumes: dict
    #: Commands that all succeed once it is ready.
    probes: list


class Deployment(Cluster):
    def __init__(self, thalweg, folder):
        super().__init__(thalweg, folder)
        self.subnet = f"127.{random.randrange(100, 255)}.{random.randrange(256)}"
        self.containers, self.bootstraps, self.ca = [], [], None
        self.racks = [None] * 3
        (self.folder / "thalweg").symlink_to(thalweg)
        subprocess.run([DEPLOY / "make-secrets", self.folder / "secrets", "0,1,2"], check=True,
                       capture_output=True, env={"PATH": f"{self.folder}:{os.defpath}"})

    def ip(self, node):
        return f"{self.subnet}.{node + 1}"

    def localized(self, node, text):
        return re.sub(r"\b(?:0\.0\.0\.0|127\.0\.0\.1)\b", self.ip(node), text)

    def sandbox(self, *root):
        """Its resolver knows only the containers' names."""
        command = ["bwrap", "--die-with-parent", "--unshare-user", *root]
        for name in "hosts", "nsswitch.conf":
            command += ["--ro-bind", self.folder / name, f"/etc/{name}"]
        return command

    def up(self):
        hosts = [f"{self.ip(node)} {' '.join(it.names)}\n" for node, it in enumerate(self.containers)]
        (self.folder / "hosts").write_text("".join(hosts))
        (self.folder / "nsswitch.conf").write_text("hosts: files\n")
        for node in range(len(self.containers)):
            self.start(node)
        self.settle()

    def start(self, node):
        container, root = self.containers[node], self.folder / f"files-{node}"
        assert container.image == f"thalweg:{VERSION}"
        user, group = container.user.split(":")
        assert int(user) != 0
        command = self.sandbox("--dev", "/dev", "--ro-bind", self.thalweg, "/bin/thalweg")
        command += ["--unshare-uts", "--hostname", container.hostname, "--uid", user, "--gid", group,
                    "--cap-drop", "ALL", "--clearenv", "--setenv", "PATH", "/bin"]
        for path in "/usr", "/lib", "/lib64", "/proc", "/sys":
            command += ["--ro-bind-try", path, path]
        for name, value in (dict(it.split("=") for it in IMAGE["ENV"].split()) | container.env).items():
            command += ["--setenv", name, value]
        for path, text in container.files.items():
            file = root / path.lstrip("/")
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(self.localized(node, text))
            command += ["--ro-bind", file, path]
        for name, path in container.volumes.items():
            # A new ext4 volume is not empty.
            (self.folder / name / "lost+found").mkdir(parents=True, exist_ok=True)
            command += ["--bind", self.folder / name, path]
        with open(root / "process.json", "wb") as info:
            command += ["--remount-ro", "/", "--info-fd", str(info.fileno()), *container.command, *SHARING]
            self.launch(node, command, pass_fds=[info.fileno()])

    def terminate(self, node):
        """Bubblewrap does not forward signals."""
        info = json.loads((self.folder / f"files-{node}/process.json").read_text())
        os.kill(info["child-pid"], signal.SIGTERM)
        assert self.running[node].wait(TIMEOUT_SECONDS) == 0

    def settle(self):
        def passes(node, probe):
            self.check_alive()
            command = [self.localized(node, word) for word in probe]
            return subprocess.run(command, capture_output=True, timeout=TIMEOUT_SECONDS).returncode == 0
        probes = [(node, probe) for node, it in enumerate(self.containers) for probe in it.probes]
        until("the probes to pass", lambda: all(passes(*it) for it in probes))

    def client(self, *command, text=""):
        return subprocess.run([*self.sandbox("--dev-bind", "/", "/"), *command], input=text, text=True,
                              capture_output=True, timeout=TIMEOUT_SECONDS)

    def kcat_as_admin(self, bootstrap, *words, text=""):
        password = (self.folder / "secrets/nodes/admin.password").read_text().strip()
        settings = ["sasl.mechanisms=SCRAM-SHA-512", "sasl.username=admin", f"sasl.password={password}",
                    f"security.protocol={'SASL_SSL' if self.ca else 'SASL_PLAINTEXT'}"]
        settings += [f"ssl.ca.location={self.ca}"] if self.ca else []
        done = self.client("kcat", "-b", bootstrap, *(f"-X{it}" for it in settings), *words, text=text)
        assert done.returncode == 0, done.stderr
        return done.stdout


def compose(deployment):
    project = yaml.safe_load((DEPLOY / "compose.yaml").read_text())
    shutil.copy(DEPLOY / "compose.toml", deployment.folder)

    def read(kind, name):
        return (deployment.folder / project[kind][name]["file"]).read_text()
    for name, service in project["services"].items():
        files = {it["target"]: read("configs", it["source"]) for it in service["configs"]}
        files |= {f"/run/secrets/{it}": read("secrets", it) for it in service["secrets"]}
        # Nothing forwards ports here, so the published one must be the listener's.
        _, published, port = service["ports"][0].split(":")
        assert published == port == service["environment"]["HOST_PORT"]
        deployment.bootstraps = [f"{name}:9092", f"{name}:{published}"]
        deployment.containers.append(Container(
            service["image"], service["hostname"], [name], service.get("command", json.loads(IMAGE["CMD"])),
            service["environment"], service.get("user", IMAGE["USER"]), files,
            dict(it.split(":") for it in service["volumes"]), [service["healthcheck"]["test"][1:]],
        ))


def kubernetes_secrets(deployment):
    """Those that docs/operate/install.md has the operator create."""
    folders = {"thalweg-nodes": deployment.folder / "secrets/nodes", "thalweg-tls": deployment.folder / "tls"}
    folders["thalweg-tls"].mkdir()
    command = f"""openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=thalweg
        -keyout tls.key -out tls.crt -addext basicConstraints=CA:FALSE
        -addext subjectAltName=DNS:thalweg.{NAMESPACE}.svc,DNS:*.thalweg-nodes.{NAMESPACE}.svc"""
    subprocess.run(command.split(), cwd=folders["thalweg-tls"], check=True, capture_output=True)
    deployment.ca = folders["thalweg-tls"] / "tls.crt"
    return {name: {it.name: it.read_text() for it in folder.iterdir()} for name, folder in folders.items()}


def kubernetes(deployment):
    documents = yaml.safe_load_all((DEPLOY / "kubernetes.yaml").read_text())
    objects = {(it["kind"], it["metadata"]["name"]): it.get("spec") or it["data"] for it in documents}
    stateful, service = objects["StatefulSet", "thalweg"], objects["Service", "thalweg"]
    headless, pod = objects["Service", stateful["serviceName"]], stateful["template"]["spec"]
    # Only then does Kubernetes start all pods and resolve their names before one is ready, as this test does.
    assert stateful["podManagementPolicy"] == "Parallel" and headless["publishNotReadyAddresses"]
    assert service["publishNotReadyAddresses"] and stateful["updateStrategy"]["type"] == "OnDelete"
    budget = objects["PodDisruptionBudget", "thalweg"]["selector"]["matchLabels"]
    assert stateful["template"]["metadata"]["labels"] == service["selector"] == headless["selector"] == budget

    [container], secrets, files = pod["containers"], kubernetes_secrets(deployment), {}
    mounts = {it["name"]: it["mountPath"] for it in container["volumeMounts"]}
    for volume in pod["volumes"]:
        if "secret" in volume:
            content = secrets[volume["secret"]["secretName"]]
        else:
            content = objects["ConfigMap", volume["configMap"]["name"]]
        files |= {f"{mounts[volume['name']]}/{name}": text for name, text in content.items()}
    [spread] = pod["topologySpreadConstraints"]
    ports = {it["name"]: it["containerPort"] for it in container["ports"]}
    requests = [container[f"{kind}Probe"]["httpGet"] for kind in ("readiness", "startup", "liveness")]
    probes = [["curl", "--fail", "--noproxy", "*", f"http://127.0.0.1:{ports[it['port']]}{it['path']}"]
              for it in requests]
    claims = [it["metadata"]["name"] for it in stateful["volumeClaimTemplates"]]
    deployment.bootstraps = [f"thalweg.{NAMESPACE}.svc:{service['ports'][0]['port']}"]
    for ordinal in range(stateful["replicas"]):
        name = f"thalweg-{ordinal}"
        # A missing label gives an empty value.
        zone = ["a", "b", ""][ordinal]
        deployment.racks[ordinal] = zone or None
        fields = {"metadata.namespace": NAMESPACE, f"metadata.labels['{spread['topologyKey']}']": zone}
        env = {it["name"]: it.get("value") or fields[it["valueFrom"]["fieldRef"]["fieldPath"]]
               for it in container["env"]}
        names = [f"{name}.{stateful['serviceName']}.{NAMESPACE}.svc", f"thalweg.{NAMESPACE}.svc"]
        deployment.containers.append(Container(
            container["image"], name, names, [*container["command"], *container.get("args", [])], env,
            "{runAsUser}:{runAsGroup}".format(**pod["securityContext"]), files,
            {f"{claim}-{name}": mounts[claim] for claim in claims}, probes,
        ))


def records_survive_the_restart_of_their_leader(deployment):
    deployment.up()
    first, last = deployment.bootstraps[0], deployment.bootstraps[-1]
    produce = ["-P", "-t", "events", "-Xenable.idempotence=true"]
    deployment.kcat_as_admin(first, *produce, text="before\n")

    def partitions():
        listing = deployment.kcat_as_admin(first, "-L", "-J", "-t", "events", "-m", str(TIMEOUT_SECONDS))
        return [it for it in json.loads(listing)["topics"][0]["partitions"] if it["leader"] >= 0]
    [partition] = until("the topic's leader", partitions)
    assert len(partition["replicas"]) == 3, partition
    deployment.terminate(partition["leader"])
    deployment.start(partition["leader"])
    deployment.settle()
    deployment.kcat_as_admin(last, *produce, text="after\n")
    found = deployment.kcat_as_admin(last, "-C", "-t", "events", "-e", "-m", str(TIMEOUT_SECONDS))
    assert found == "before\nafter\n"


def every_listener_requires_a_login(deployment):
    if not deployment.running:
        deployment.up()
    login = ["--user=admin", "--password-file", deployment.folder / "secrets/nodes/admin.password"]
    for bootstrap in deployment.bootstraps:
        command = [deployment.thalweg, "topic", "list", "--broker", bootstrap]
        command += ["--ca", deployment.ca] if deployment.ca else []
        assert (done := deployment.client(*command, *login)).returncode == 0, done.stderr
        assert "--user" in (done := deployment.client(*command)).stderr and done.returncode, done


def nodes_have_their_zones_as_racks(deployment):
    if not deployment.running:
        deployment.up()
    command = [deployment.thalweg, "cluster", "status", "--json", "--broker", deployment.bootstraps[0],
               "--user=admin", "--password-file", deployment.folder / "secrets/nodes/admin.password"]
    done = deployment.client(*command, *(["--ca", deployment.ca] if deployment.ca else []))
    assert [it["rack"] for it in json.loads(done.stdout)["nodes"]] == deployment.racks, done


def the_image_alone_listens_beyond_loopback(deployment):
    [(path, text)] = re.findall(r"COPY <<EOF (\S+)\n(.*?)EOF", (DEPLOY / "Containerfile").read_text(), re.S)
    assert re.findall(r'address = "(.*?)"', text) == ["0.0.0.0:9092", "0.0.0.0:9644"]
    deployment.containers.append(Container(
        f"thalweg:{VERSION}", "alone", ["alone"], json.loads(IMAGE["CMD"]), {}, IMAGE["USER"], {path: text},
        {"data": IMAGE["VOLUME"]}, [["curl", "--fail", "--noproxy", "*", "http://127.0.0.1:9644/readyz"]],
    ))
    deployment.up()
    done = deployment.client(deployment.thalweg, "topic", "create", "events", "--broker=alone:9092")
    assert done.returncode == 0, done.stderr


#: Stands in for kubectl. A pod is ready unless it is $DOWN, or is $BREAKS and has been deleted.
KUBECTL = """case "$3 $4" in
    "get statefulset") echo 3 ;;
    "delete pod") echo "$5"; [ "$5" != "$BREAKS" ] || touch "$5" ;;
    "get pod") [ "$5" = "$DOWN" ] || [ -e "$5" ] || echo True ;;
esac"""


def a_rollout_never_has_two_pods_down(deployment):
    for name, script in ("kubectl", KUBECTL), ("sleep", ""):
        (deployment.folder / name).write_text(f"#!/bin/sh\n{script}\n")
        (deployment.folder / name).chmod(0o755)

    def restart(**faults):
        done = subprocess.run([DEPLOY / "restart-pods", NAMESPACE, "4"], cwd=deployment.folder, text=True,
                              capture_output=True, env={"PATH": f"{deployment.folder}:{os.defpath}"} | faults)
        return done.returncode, done.stdout.split()
    assert restart() == (0, ["thalweg-2", "thalweg-1", "thalweg-0"])
    assert restart(DOWN="thalweg-0") == (1, [])
    assert restart(BREAKS="thalweg-2") == (1, ["thalweg-2"])


TESTS = [records_survive_the_restart_of_their_leader, every_listener_requires_a_login,
         nodes_have_their_zones_as_racks]
SUITES = [*(Suite(TESTS, it, it.__name__) for it in (compose, kubernetes)),
          Suite([the_image_alone_listens_beyond_loopback, a_rollout_never_has_two_pods_down])]

if __name__ == "__main__":
    asked = options(__doc__).parse_args()
    if subprocess.run(["bwrap", "--unshare-user", "--ro-bind", "/", "/", "true"]).returncode:
        print("!! NOT RUN: container manifests (this host forbids user namespaces)")
        sys.exit()
    with workspace() as folder:
        run_suites(asked, folder, SUITES, Deployment)
