#!/usr/bin/env python3
"""Looks at the admin port of a broker as a browser, a monitoring system and a stranger would.

    page.py --thalweg target/release/thalweg

Makes a topic and two groups with kcat, loads the page in headless Chromium, and checks what it shows. Then does
the same on a cluster with TLS between its nodes and with ACLs, while its nodes fail, and on a stateless broker
whose store fails.
"""

import base64
import json
import os
import re
import signal
import subprocess
import time
import urllib.error
import urllib.request
from pathlib import Path

from browser import Browser
from bucket import minio
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from harness.operated import Operated
from rig import TIMEOUT_SECONDS, Cluster, free_address, until
from harness.runner import failure, options, record, workspace
from harness.store_proxy import SLOW_DOWN

RUN = f"{os.getpid()}-{int(time.time())}"
TOPIC = f"page.{RUN}"
READER = f"page-reader-{RUN}"
# What a client calls its group is anything at all.
TRICK = f"<img src=x onerror=\"document.title='tricked'\">{RUN}"
RECORDS, READ = 40, 30
# Enough for every node to coordinate some.
GROUPS = [f"group-{number}" for number in range(8)]

def run(command, timeout, text=None):
    done = subprocess.run(command, input=text, capture_output=True, text=True, timeout=timeout)
    assert done.returncode == 0, f"{command[0]} ended with {done.returncode}: {done.stderr.strip()[-500:]}"
    return done.stdout

def get(url, host=None):
    request = urllib.request.Request(url, headers={"Host": host} if host else {})
    try:
        with urllib.request.urlopen(request, timeout=TIMEOUT_SECONDS) as answer:
            return answer.status, answer.headers, answer.read().decode()
    except urllib.error.HTTPError as refused:
        return refused.code, refused.headers, refused.read().decode()

def prepare(broker, admin):
    """Forty records, of which two groups have read thirty; and a few seconds of history."""
    kcat = ["kcat", "-b", broker, "-m", str(TIMEOUT_SECONDS), "-X", "auto.offset.reset=earliest"]
    run([*kcat, "-P", "-t", TOPIC], TIMEOUT_SECONDS, "".join(f"record {number}\n" for number in range(RECORDS)))
    for group in (READER, TRICK):
        read = run([*kcat, "-G", group, "-c", str(READ), TOPIC], TIMEOUT_SECONDS)
        assert len(read.splitlines()) == READ, f"{group} read {len(read.splitlines())} records"
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while len(json.loads(get(f"{admin}/overview")[2])["moments"]) < 2:
        assert time.monotonic() < deadline, "the broker remembers no seconds"
        time.sleep(0.2)

def figure(text):
    return int(text.replace(",", ""))

def row(browser, name):
    """The text of a topic's or a group's row, and of what opens below it."""
    texts = f"[...document.querySelectorAll('[data-name]')].find(row => row.dataset.name === {json.dumps(name)})"
    found = browser.ask(f"[...({texts})?.querySelectorAll('span') ?? []].map(span => span.textContent)")
    assert found, f"{name} is not there"
    return found

def text(browser, name):
    return browser.ask(f"document.getElementById({json.dumps(name)}).innerText")

def serving(browser, admin):
    browser.call("Page.navigate", url=f"{admin}/")
    browser.wait("document.getElementById('health')?.textContent === 'Serving'")
    assert figure(text(browser, "connections")) >= 0

def topic(browser, _):
    partitions, records, size, *details = row(browser, TOPIC)[1:]
    assert (partitions, records) == ("1", str(RECORDS)) and re.fullmatch(r"[\d.]+ k?B", size), (partitions, records, size)
    assert details == ["Partition 0", f"offsets 0 to {RECORDS}", size], details

def group(browser, _):
    behind = str(RECORDS - READ)
    found = row(browser, READER)
    assert found == [READER, "Empty", "0", behind, TOPIC, f"{behind} records behind"], found

def names_are_text(browser, _):
    assert row(browser, TRICK)[0] == TRICK
    assert browser.ask("document.querySelectorAll('main img').length") == 0, "a group's name became an element"
    assert browser.ask("document.title") == "Thalweg"

def free_disk(browser, _):
    browser.wait("/^[\\d.]+ [MGT]B$/.test(document.getElementById('space').textContent)")

def names_are_whole(browser, _):
    cut = "[...document.querySelectorAll('summary > :first-child')].filter(it => it.scrollWidth > it.clientWidth)"
    assert browser.ask(f"{cut}.map(it => it.textContent)") == []

def latency(browser, _):
    rows = f"{text(browser, 'appends')} {text(browser, 'stages')}"
    assert len(re.findall(r"[\d.]+ (?:ns|µs|ms|s)\b", rows)) == 15, rows

def chart(browser, _):
    for line in ("in", "out"):
        drawn = browser.ask(f"document.querySelector('#chart .line.{line}')?.getAttribute('d')")
        assert re.fullmatch(r"M[\d.]+ [\d.]+(?:L[\d.]+ [\d.]+)+", drawn or ""), f"{line}: {drawn}"

def stays_open(browser, _):
    """What somebody has opened is open after the page has looked again."""
    browser.ask("document.querySelector('#topics summary').click()")
    looks = len(browser.requests())
    while len(browser.requests()) < looks + 3:
        browser.wait("document.querySelector('#topics details').open")
        time.sleep(0.1)

def fits_a_phone(browser, _):
    browser.resize(390, 800)
    browser.wait("innerWidth === 390")
    width = browser.ask("document.documentElement.scrollWidth")
    assert width <= 390, f"it is {width} wide"

def alone(browser, admin):
    """Nothing comes from another place, and the browser has nothing to complain of."""
    strangers = {url for url in browser.requests() if not url.startswith(f"{admin}/")}
    assert not strangers and not browser.complaints(), (strangers, browser.complaints())

def guarded(admin):
    status, headers, _ = get(f"{admin}/")
    policy = headers["Content-Security-Policy"]
    assert status == 200 and "default-src 'none'" in policy and "unsafe" not in policy, (status, policy)
    status, _, body = get(f"{admin}/overview", host="rebound.example")
    assert status == 421 and TOPIC not in body, (status, body)

def healthy(admin):
    for path in ("healthz", "readyz"):
        status, _, body = get(f"{admin}/{path}")
        assert status == 200, f"{path}: {status} {body}"
    times = json.loads(get(f"{admin}/debug/latency")[2])
    produce = times["requests"]["Produce"]
    assert 0 < produce["p50_ns"] <= produce["p99_ns"] <= produce["max_ns"], produce

def metrics(admin):
    _, headers, text = get(f"{admin}/metrics")
    assert headers["Content-Type"].startswith("application/openmetrics-text"), headers["Content-Type"]
    sample = re.compile(r'thalweg_[a-z_]+(?:\{(?:[a-z]+="(?:[^"\\\n]|\\["\\n])*",?)+\})? [\d.e+-]+')
    lines = text.splitlines()
    odd = [line for line in lines if not line.startswith("# ") and not sample.fullmatch(line)]
    assert not odd and lines[-1] == "# EOF", odd[:3]
    for wanted in (
            f'thalweg_log_end_offset{{topic="{TOPIC}",partition="0",mode="local"}} {RECORDS}',
            f'thalweg_consumer_group_lag_records{{group="{READER}",topic="{TOPIC}"}} {RECORDS - READ}'):
        assert wanted in lines, f"missing: {wanted}"

def prepare_cluster(cluster):
    """Each partition has ten records, and group N has read N of them. Nodes 1 and 2 have an admin port."""
    admins = {node: free_address() for node in (1, 2)}
    for node, address in admins.items():
        cluster.own[node] += ["admin.enabled=true", f"admin.address={address}"]
    cluster.common += ["security.authorization=true", 'security.super_users=["User:ANONYMOUS"]']
    cluster.use_tls()
    cluster.form()
    settings = {"bootstrap.servers": cluster.bootstrap()}
    client, producer = AdminClient(settings), Producer(settings)
    topics = [NewTopic("orders", 6, 3), NewTopic("unreplicated", 3, replica_assignment=[[1], [2], [3]])]
    for created in client.create_topics(topics).values():
        created.result()
    partitions = [(it.topic, index) for it in topics for index in range(it.num_partitions)]
    for name, index in partitions * 10:
        producer.produce(name, b"record", partition=index)
    assert producer.flush(TIMEOUT_SECONDS) == 0
    for read, name in enumerate(GROUPS):
        consumer = Consumer({**settings, "group.id": name})
        consumer.commit(offsets=[TopicPartition(*it, read) for it in partitions], asynchronous=False)
        consumer.close()
    return [f"http://{address}" for address in admins.values()]

def shows(browser, rows):
    """Waits until these rows start with these cells."""
    script = """Object.fromEntries([...document.querySelectorAll('[data-name]')].map(row =>
        [row.dataset.name, [...row.querySelectorAll('span')].slice(1).map(span => span.textContent)]))"""
    def has_rows():
        found = browser.ask(script)
        return all(found.get(name, [])[:len(cells)] == cells for name, cells in rows.items())
    until(f"the page shows {rows}", has_rows)

def lags(partitions, mark=""):
    return {name: ["Empty", "0", f"{mark}{partitions * (10 - read)}"] for read, name in enumerate(GROUPS)}

def whole_cluster(browser, _, admins):
    for admin in admins:
        serving(browser, admin)
        shows(browser, {"orders": ["6", "60"], "unreplicated": ["3", "30"], "Node 3": ["up"], **lags(9)})
        until("all partitions are listed", lambda: row(browser, "orders").count("offsets 0 to 10") == 6)

    def has_true_lag():
        pattern = r'lag_records\{group="group-(\d)",topic="orders"\} (\d+)'
        found = re.findall(pattern, get(f"{admins[0]}/metrics")[2])
        return found and all(int(lag) == 6 * (10 - int(read)) for read, lag in found)
    until("a coordinator's metrics have the whole lag", has_true_lag)

def problems_are_text(browser, _, admins):
    serving(browser, admins[0])
    status = json.loads(get(f"{admins[0]}/overview")[2])["cluster"]
    status["nodes"][0]["problems"] = problems = ["the disk is full", TRICK]
    shown = "[...document.querySelectorAll('#nodes details:first-child .problem')].map(it => it.innerText)"
    assert browser.ask(f"cluster({json.dumps(status)}), {shown}") == problems
    overview = {**json.loads(get(f"{admins[0]}/overview")[2]), "problems": problems}
    shown = "[...document.querySelectorAll('#problems li')].map(it => it.innerText)"
    assert browser.ask(f"show({json.dumps(overview)}), {shown}") == problems

def node_down(browser, cluster, admins):
    serving(browser, admins[0])
    cluster.running[3].send_signal(signal.SIGSTOP)
    shows(browser, {"unreplicated": ["3", "≥ 20"]})
    cluster.stop(3)
    shows(browser, {"orders": ["6", "60"], "unreplicated": ["3", "≥ 20"], "Node 3": ["down"], **lags(8, "≥ ")})
    offline = ["Partition 2", "offsets unknown", "–", "no leader · replicas 3"]
    until("the partition is offline", lambda: row(browser, "unreplicated")[-4:] == offline)
    browser.wait("document.querySelector('[data-name=\"Node 3\"] .problem')?.textContent")
    until("the headline has them", lambda: "offline partition" in text(browser, "health"))
    until("the node is a problem", lambda: "node 3 is down" in text(browser, "problems"))
    browser.ask("document.querySelectorAll('#nodes details, #topics details').forEach(row => row.open = true)")
    fits_a_phone(browser, None)

def long_lists(browser, cluster, admins):
    names = [f"zone-{number:03}" for number in range(201)]
    client = AdminClient({"bootstrap.servers": cluster.bootstrap()})
    for created in client.create_topics([NewTopic(name, 1, 1) for name in names]).values():
        created.result()
    browser.call("Page.navigate", url=f"{admins[0]}/?groups_after={GROUPS[5]}")
    browser.wait("document.getElementById('topics-next')?.textContent === 'Next (3 more)'")
    browser.call("Page.navigate", url=browser.ask("document.getElementById('topics-next').href"))
    shows(browser, {name: ["1", "0"] for name in names[-3:]})
    listed = "[...document.querySelectorAll('#topics details, #groups details')].map(row => row.dataset.name)"
    until("the lists continue", lambda: browser.ask(listed) == names[-3:] + GROUPS[6:])
    assert browser.ask("document.getElementById('topics-next').hidden")

def filters(browser, _, admins):
    """The names are past the first page of topics, and the groups have different coordinators."""
    def type_in(name, value):
        field = f"document.getElementById('{name}-filter')"
        browser.ask(f"{field}.value = {json.dumps(value)}, {field}.dispatchEvent(new Event('input'))")

    def lists(names):
        listed = "[...document.querySelectorAll('#topics details, #groups details')].map(row => row.dataset.name)"
        until(f"the page lists only {names}", lambda: browser.ask(listed) == names)
    serving(browser, admins[0])
    type_in("topics", "E-200")
    lists(["zone-200", *GROUPS])
    shows(browser, {"zone-200": ["1", "0"]})
    for name in GROUPS[:4]:
        type_in("groups", name[-2:])
        lists(["zone-200", name])
    type_in("groups", TRICK)
    browser.call("Page.navigate", url=browser.ask("location.href"))
    browser.wait("document.getElementById('groups-note')?.textContent === 'No name matches.'")
    assert browser.ask("document.getElementById('groups-filter').value") == TRICK
    assert text(browser, "group-count") == str(len(GROUPS))

def settings(browser, cluster, admins):
    cluster.ask("topic", "alter", "orders", "--set=retention.bytes=1000000000")
    serving(browser, admins[0])
    lines = """[...document.querySelectorAll('[data-name="orders"] .setting')].map(line =>
        [...line.children].map(cell => cell.textContent))"""
    wanted = {"retention.bytes": "1000000000", "retention.ms": "604800000 (default)"}
    until("the topic has its settings", lambda: wanted.items() <= dict(browser.ask(lines)).items())

def prepare_stateless(rig):
    """A diskless topic with 2 MB."""
    rig.own[1].append("tier.upload_age_max_ms=200")
    rig.stateless(1)
    rig.create_with_flags("events", "--storage-mode=diskless")
    producer = Producer({"bootstrap.servers": rig.bootstrap()})
    for _ in range(200):
        producer.produce("events", os.urandom(10_000))
    assert producer.flush(TIMEOUT_SECONDS) == 0
    return f"http://{rig.admin_addresses[1]}"

def store_size(browser, _, admin):
    serving(browser, admin)
    until("the topic has its size", lambda: re.search(r"diskless · 2\.\d+ MB in the store", text(browser, "topics")))
    assert re.search(r"Diskless\s+[\d.]+ MB", text(browser, "manifests")), text(browser, "manifests")
    assert "Object store" in text(browser, "stages"), text(browser, "stages")
    fits_a_phone(browser, None)

def store_outage(browser, rig, admin):
    serving(browser, admin)
    assert not re.search("cannot reach|unreachable|unavailable|outage", get(f"{admin}/overview")[2], re.I)
    rig.proxy.set_rule(lambda _: SLOW_DOWN)
    until("the outage is listed", lambda: "cannot reach the object store" in text(browser, "problems"))
    assert "problem" in text(browser, "health"), text(browser, "health")
    until("the metrics have it", lambda: 'thalweg_unhealthy{problem="store"} 1' in get(f"{admin}/metrics")[2])
    rig.proxy.set_rule(None)
    until("the outage has ended", lambda: text(browser, "health") == "Serving")

def check(given, folder, name, what, *about):
    if given.only not in name and what is not serving:  # that one loads the page
        return
    try:
        what(*about)
        record(name, "", "ok")
    except Exception:  # whatever it is, the others are looked at too
        record(name, "", failure(folder))

def look(given, browser, broker, admin):
    prepare(broker.address(), admin)
    for name, what in {"guarded": guarded, "healthy": healthy, "metrics": metrics}.items():
        check(given, broker.folder, name, what, admin)
    looks = {"serving": serving, "topic": topic, "group": group, "names are text": names_are_text,
             "latency": latency, "chart": chart, "stays open": stays_open, "fits a phone": fits_a_phone,
             "names are whole": names_are_whole, "free disk": free_disk, "alone": alone}
    for name, what in looks.items():
        check(given, broker.folder, name, what, browser, admin)

def main():
    arguments = options(__doc__)
    arguments.add_argument("--picture", metavar="FILE", help="where to put a PNG of the cluster's page")
    given, admin = arguments.parse_args(), free_address()
    with workspace() as folder, Browser(1200, 1000) as browser:
        with Cluster(given.thalweg, folder) as broker:
            broker.single("--set=admin.enabled=true", f"--set=admin.address={admin}", node=4)
            look(given, browser, broker, f"http://{admin}")
        with Cluster(given.thalweg, folder) as cluster:
            admins = prepare_cluster(cluster)
            looks = {"the whole cluster": whole_cluster, "problems are text": problems_are_text,
                     "long lists": long_lists, "long lists are filtered": filters, "settings": settings,
                     "a node is down": node_down}
            for name, what in looks.items():
                check(given, folder, name, what, browser, cluster, admins)
            if given.picture:
                browser.resize(1200, 1500)
                picture = browser.call("Page.captureScreenshot")["data"]
                Path(given.picture).write_bytes(base64.b64decode(picture))
        with minio(given.stores, folder, "a store outage on the page") as bucket:
            with Operated.with_store(bucket, given.thalweg, folder) as rig:
                admin = prepare_stateless(rig)
                check(given, folder, "store size", store_size, browser, rig, admin)
                if bucket:
                    check(given, folder, "store outage", store_outage, browser, rig, admin)

if __name__ == "__main__":
    main()
