"""Appends jobs from 32 threads until it is killed. Start it before consumer.py, in the same directory."""

import itertools
from threading import Thread

import thalweg

log = thalweg.open("queue", share_tail=True)
jobs = log.partition("jobs", create=True)
jobs.configure({"retention.bytes_max": 1 << 30})  # a consumer that is further behind gets an error
print("ready", flush=True)


def produce(producer: int) -> None:
    for n in itertools.count():
        jobs.append(f"job {n} of producer {producer}")  # durable when it returns


for producer in range(32):
    Thread(target=produce, args=[producer]).start()
