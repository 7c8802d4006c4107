"""Starts, stops, asks and scrapes brokers for all Python tests. It needs only the standard library.

Each folder whose scripts import it has a link to it.
"""

from .cluster import MODES, PATIENT, SMALL, STEADY, Cluster
from .container import memory_group
from .network import free_address, free_ports, get, split
from .processes import TIMEOUT_SECONDS, enter_namespaces, spawn, until, write_launcher

__all__ = ["MODES", "PATIENT", "SMALL", "STEADY", "TIMEOUT_SECONDS", "Cluster", "enter_namespaces",
           "free_address", "free_ports", "get", "memory_group", "spawn", "split", "until", "write_launcher"]
