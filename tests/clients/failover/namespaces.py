"""Clusters whose nodes each have a network namespace. Part of hosts.py.

The script runs in namespaces of its own, from which no route leads out, and which end with it. Cluster N has
the network 198.18.N.0/24, and its clients are on the bridge.
"""

import itertools
import os
import re
import shlex
import socket
import struct
import subprocess
import threading

from harness.operated import Operated
from rig import enter_namespaces, write_launcher

NODES = (1, 2, 3)
KAFKA_PORT, WAL_PORT, RAFT_PORT, ADMIN_PORT = 9092, 9192, 9292, 9644
NAME_SERVER, SILENT_NAME_SERVER = "198.18.0.1", "198.18.0.2"
#: It has the address 127.0.0.1.
LOCAL_NAME = "local.test"
NETWORKS = itertools.count(1)
NAMESPACES = "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"


def shell(script: str, *prefix: str) -> str:
    done = subprocess.run([*prefix, "sh", "-ec", script], capture_output=True, text=True)
    assert done.returncode == 0, f"{script}: {done.stderr}"
    return done.stdout


def isolate() -> bool:
    """Starts this script again as the first process of new namespaces. False if that is not allowed."""
    if not enter_namespaces(*NAMESPACES):
        return False
    assert os.getpid() == 1 and not shell("ip -oneline address"), "the namespaces are not new ones"
    shell(f"""mkdir -p /run/netns; mount -t tmpfs tmpfs /run/netns; ip link set lo up
              ip address add {NAME_SERVER} dev lo; ip address add {SILENT_NAME_SERVER} dev lo""")
    for address in NAME_SERVER, SILENT_NAME_SERVER:
        server = socket.socket(type=socket.SOCK_DGRAM)
        server.bind((address, 53))
        threading.Thread(target=serve_names, args=(server, address == NAME_SERVER), daemon=True).start()
    return True


def serve_names(server: socket.socket, responds: bool) -> None:
    """`nodeI.netN.test` is 198.18.N.I, and any other name is 127.0.0.1. RFC 1035 has the formats."""
    while True:
        query, client = server.recvfrom(512)
        question = query[12:query.index(0, 12) + 5]
        node = re.search(rb"node(\d+).net(\d+)", question, re.DOTALL)
        address = bytes([198, 18, int(node[2]), int(node[1])] if node else [127, 0, 0, 1])
        wants_ipv4 = question[-4:-2] == b"\0\1"
        answer = b"\xc0\x0c" + question[-4:] + struct.pack(">IH", 1, len(address)) + address
        header = query[:2] + struct.pack(">5H", 0x8180, 1, wants_ipv4, 0, 0)
        if responds:
            server.sendto(header + question + answer * wants_ipv4, client)


class Hosts(Operated):
    """Nodes 1 to 3, which know each other by name and use jumbo frames."""

    def __init__(self, thalweg: str, folder: str) -> None:
        # Its failure timeout is below the 5 s of a slow lookup.
        super().__init__(thalweg, folder, ["cluster.failure_timeout_ms=3000", "cluster.allow_plaintext=true"])
        self.network = next(NETWORKS)
        self.use_name_servers(NAME_SERVER)
        (self.folder / "nsswitch.conf").write_text("hosts: dns\n")
        bridge, clients = f"bridge{self.network}", self.ip(100)
        shell(f"ip link add {bridge} address 02:00:00:00:00:64 type bridge")
        for node in NODES:
            host = self.host(node)
            shell(f"""ip netns add {host}
                      ip link add {host} mtu 9000 type veth peer eth0 mtu 9000 netns {host}
                      ip link set {host} master {bridge} up""")
            self.on(node, f"""ip link set lo up; ip link set eth0 up
                ip address add {self.ip(node)}/24 dev eth0; ip route add default via {clients}
                nft add table ip faults
                nft add chain ip faults incoming '{{ type filter hook input priority 0; }}'""")
            self.addresses[node] = [f"{self.ip(node)}:{port}" for port in (KAFKA_PORT, WAL_PORT, RAFT_PORT)]
            self.binaries[node] = self.launcher(host, *self.enter(node))
        shell(f"ip link set {bridge} mtu 1500 up; ip address add {clients}/24 dev {bridge}")

    def ip(self, node: int) -> str:
        return f"198.18.{self.network}.{node}"

    def host(self, node: int) -> str:
        return f"node{node}.net{self.network}"

    def enter(self, node: int) -> list[str]:
        return ["nsenter", f"--net=/run/netns/{self.host(node)}"]

    def on(self, node: int, script: str) -> str:
        return shell(script, *self.enter(node))

    def launcher(self, name: str, *prefix: str) -> str:
        """A script that becomes the binary, with this cluster's name servers."""
        files = "resolv.conf", "nsswitch.conf"
        mounts = "".join(f"mount --bind {shlex.quote(str(self.folder / it))} /etc/{it}; " for it in files)
        command = [*prefix, "unshare", "--mount", "sh", "-ec", mounts + 'exec "$0" "$@"', self.thalweg]
        return write_launcher(self.folder / f"{name}.sh", *command)

    def use_name_servers(self, *servers: str) -> None:
        """Running nodes notice the change."""
        (self.folder / "resolv.conf").write_text("".join(f"nameserver {it}\n" for it in servers))

    def form(self) -> None:
        seeds = ",".join(f"{self.host(node)}.test" for node in NODES)
        for node in NODES:
            self.own[node] += [f"cluster.seeds={seeds}", f"cluster.advertised_host={self.host(node)}.test"]
            self.admin_addresses[node] = f"{self.ip(node)}:{ADMIN_PORT}"
            self.use_admin_ports(node)
            self.start(node)
        self.healthy()

    def drop_between(self, node: int, match: str) -> None:
        """Loses the packets between a node and the others that match an expression of nftables."""
        for other in set(NODES) - {node}:
            for sender, receiver in (node, other), (other, node):
                self.on(receiver, f"nft add rule ip faults incoming ip saddr {self.ip(sender)} {match} drop")

    def heal(self) -> None:
        for node in NODES:
            self.on(node, "nft flush chain ip faults incoming")

    def limit_incoming(self, node: int, megabits: int) -> None:
        shell(f"tc qdisc add dev {self.host(node)} root tbf rate {megabits}mbit burst 64k latency 20ms")

    def busiest_port(self, node: int, peer: int) -> int:
        """The local port of the connection on which a node has sent the most to a peer."""
        sockets = self.on(node, f"ss -HOtin state established dst {self.addresses[peer][1]}")
        found = re.findall(rf"{self.ip(node)}:(\d+) .*bytes_sent:(\d+)", sockets)
        return int(max(found, key=lambda it: int(it[1]))[0])
