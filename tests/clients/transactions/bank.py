"""A bank that books each transfer once while brokers, coordinators and clients are killed and paused.

Two tellers (teller.py) turn transfers into entries in three ledgers, which are topics of different
storage modes, so that every transaction spans all modes. A `read_committed` auditor follows them throughout.
"""

import contextlib
import itertools
import json
import random
import re
import signal
import subprocess
import sys
import threading
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from confluent_kafka import Consumer, Producer, TopicPartition
from harness.offsets import committed
from harness.operated import CLIENT, READER
from harness.runner import count, report
from protocol.transactions import GROUP, coordinator, leader, list_offset
from rig import TIMEOUT_SECONDS, until
from transactions.teller import entries

TRANSFERS, TELLERS = "transfers", "tellers"
PARTITIONS, ACCOUNTS = 3, 20
TRANSFERS_PER_SECOND = 16
#: Enough where each fault waits for a transaction: the transfers reach both tellers at the same moment.
TRANSFERS_PER_SECOND_MIN = 4
#: The feeder waits while so many transfers are not booked, so that slow tellers can catch up at the end.
BACKLOG_MAX = 400
#: The faults make both expire. A teller for which one expires early aborts or is replaced, and goes on.
TRANSACTION_SECONDS, SESSION_SECONDS = 10, 8
#: A restarted broker is killed again within this time.
RECOVERY_SECONDS = 2
#: By default a client waits a minute for a paused broker, which is six times the transactions' timeout.
SOCKETS = {"socket.timeout.ms": TRANSACTION_SECONDS * 1000}
#: The fatal errors of a teller that was replaced, or whose transaction has timed out or never began.
EXITS = {"_FENCED", "PRODUCER_FENCED", "INVALID_PRODUCER_EPOCH", "FENCED_INSTANCE_ID", "NOTHING_TO_ABORT",
         "NO_PROGRESS", "NO_OFFSETS"}


def transfer(number):
    choose = random.Random(number)
    source, target = choose.sample(range(1, ACCOUNTS), 2)
    return {"number": number, "from": source, "to": target, "amount": choose.randrange(1, 1000)}


class Desk:
    """A static member of the group. Its teller is started again whenever it exits."""

    def __init__(self, bank, name):
        self.bank, self.name, self.transactional_id = bank, name, name
        self.lock, self.processes, self.commits = threading.Lock(), [], 0
        self.last_step = None
        self.start()

    def start(self):
        common = {**CLIENT, **SOCKETS, "bootstrap.servers": self.bank.rig.every_address(), "log_level": 3}
        arguments = {
            "name": f"{self.name}.{len(self.processes)}", "transfers": TRANSFERS,
            "ledgers": self.bank.ledgers, "partitions": PARTITIONS,
            "consumer": {**READER, **common, "group.id": TELLERS, "group.instance.id": self.name,
                         "auto.offset.reset": "earliest", "session.timeout.ms": SESSION_SECONDS * 1000},
            "producer": {**common, "transactional.id": self.transactional_id,
                         "transaction.timeout.ms": TRANSACTION_SECONDS * 1000}}
        command = [sys.executable, Path(__file__).with_name("teller.py"), json.dumps(arguments)]
        with open(self.bank.log, "ab") as log:
            self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log, text=True)
        thread = threading.Thread(target=self.follow, args=[self.process], daemon=True)
        self.processes.append((self.process, thread))
        thread.start()

    def follow(self, process):
        with process.stdout:
            for line in process.stdout:
                step, transaction = line.split()
                self.bank.steps[transaction] = step
                if process is self.process:
                    self.last_step = process, step
                    self.commits += step == "committed"
        process.wait()
        with self.lock:
            if process is self.process and not self.bank.ending.is_set():
                self.start()

    def signal_in_transaction(self, how):
        def look():
            process = self.process
            return self.last_step in [(process, "begun"), (process, "committing")] and process
        process = until(f"{self.name} to begin a transaction", look, pause_max=0.02)
        process.send_signal(how)
        return process

    def close(self):
        with self.lock:
            for process, _ in self.processes:
                process.kill()
        for _, thread in self.processes:
            thread.join()


class Bank:
    def __init__(self, rig, rate=TRANSFERS_PER_SECOND):
        self.rate = rate
        self.rig, self.log, self.ending = rig, rig.folder / "tellers.log", threading.Event()
        modes = list(itertools.islice(itertools.cycle(rig.modes), 3))
        self.ledgers = [f"ledger-{number}-{mode}" for number, mode in enumerate(modes)]
        for topic, mode in zip([TRANSFERS, *self.ledgers], [modes[0], *modes], strict=True):
            rig.create_with_flags(topic, f"--storage-mode={mode}", f"--partitions={PARTITIONS}")
        self.partitions = list(itertools.product(self.ledgers, range(PARTITIONS)))
        #: The last step that a teller has reported of each transaction.
        self.steps = {}
        #: The auditor's records, by partition, as offset and value.
        self.audited = {partition: [] for partition in self.partitions}
        self.sent, self.errors, self.is_feeding, self.longest_wait = 0, [], True, 0
        self.feeder = threading.Thread(target=self.feed, daemon=True)
        self.auditor = threading.Thread(target=self.audit, daemon=True)
        self.feeder.start()
        self.auditor.start()
        self.desks = [Desk(self, name) for name in ("first", "second")]

    def close(self):
        self.ending.set()
        for desk in self.desks:
            desk.close()
        self.auditor.join()

    def feed(self):
        producer = Producer({**CLIENT, **SOCKETS, "bootstrap.servers": self.rig.every_address(),
                             "enable.idempotence": True})
        while self.is_feeding and not self.ending.wait(4 / self.rate):
            producer.poll(0)
            if self.sent - sum(map(len, self.audited.values())) // 3 >= BACKLOG_MAX:
                continue
            for number in range(self.sent, self.sent + 4):
                producer.produce(TRANSFERS, json.dumps(transfer(number)), partition=number % PARTITIONS,
                                 on_delivery=lambda error, _: error and self.errors.append(error))
            self.sent += 4
        if not self.ending.is_set() and producer.flush(TIMEOUT_SECONDS):
            self.errors.append("transfers were not delivered")

    def audit(self):
        with Consumer({**READER, **SOCKETS, "bootstrap.servers": self.rig.every_address()}) as consumer:
            consumer.assign([TopicPartition(*partition, 0) for partition in self.partitions])
            while not self.ending.is_set():
                for it in consumer.consume(1000, 0.1):
                    if it.error():
                        self.errors.append(it.error())
                    else:
                        self.audited[it.topic(), it.partition()].append((it.offset(), it.value()))

    @contextlib.contextmanager
    def advancing(self, desks=None):
        """Ends when each of these desks has committed a transaction that began after the block did."""
        targets = [(desk, desk.commits + 2) for desk in desks or self.desks]
        yield
        for desk, wanted in targets:
            until(f"commits of {desk.name}", lambda desk=desk, wanted=wanted: desk.commits >= wanted)
        assert not self.errors, self.errors[:3]

    def advance(self, desks=None):
        with self.advancing(desks):
            pass

    def await_open_transactions(self):
        began = time.monotonic()
        for partition, end in [(it, list_offset(self.rig, *it)) for it in self.partitions]:
            self.rig.await_stable(*partition, end)
        self.longest_wait = max(self.longest_wait, time.monotonic() - began)

    def read(self, isolation):
        def read(place):
            records = self.rig.records(place[0], isolation=isolation, partition=place[1])
            return place, [(it.offset(), it.value()) for it in records]
        with ThreadPoolExecutor(len(self.partitions)) as threads:
            return dict(threads.map(read, self.partitions))

    def finish(self):
        """Waits until every transfer is booked, and stops the tellers and the auditor."""
        self.is_feeding = False
        self.feeder.join()
        ends = [len(range(index, self.sent, PARTITIONS)) for index in range(PARTITIONS)]
        with Consumer({**READER, "bootstrap.servers": self.rig.bootstrap(), "group.id": TELLERS}) as consumer:
            wanted = [TopicPartition(TRANSFERS, index) for index in range(PARTITIONS)]
            until(f"the group's offsets to be {ends}",
                  lambda: committed(consumer, wanted, TIMEOUT_SECONDS) == ends)
        self.await_open_transactions()
        ledgers = self.read("read_committed")
        until("the auditor", lambda: all(len(self.audited[it]) >= len(ledgers[it]) for it in ledgers))
        self.close()
        assert not self.errors, self.errors[:3]
        for partition, records in ledgers.items():
            differing = sorted(set(records) ^ set(self.audited[partition]))
            assert records == self.audited[partition], f"{partition} read differently before: {differing[:3]}"
        return parse(ledgers)

    def check(self):
        # The tellers abort at random, so a short run may have no abort yet. One may also have no records.
        until("aborted transactions", lambda: list(self.steps.values()).count("aborted") >= 3)
        booked = self.finish()
        check_transactions(booked, self.steps)
        check_balances(booked, self.sent)
        visible = {entry["transaction"] for entry in booked}
        hidden = {entry["transaction"] for entry in parse(self.read("read_uncommitted"))} - visible
        assert hidden, "the ledgers have no aborted transaction"
        log = self.log.read_text()
        assert "Traceback" not in log, f"a teller has crashed: see {self.log}"
        exits = Counter(re.findall(r" exits: (\w+)", log))
        assert set(exits) <= EXITS, f"fatal errors of tellers: {exits}"
        report(f"{self.rig.kind}: {self.sent} transfers in {len(visible)} transactions, {len(hidden)} "
               f"aborted ones, fatal errors {dict(exits)}; open transactions ended at most "
               f"{self.longest_wait:.1f} s after a fault had ended (timeout {TRANSACTION_SECONDS} s)")


def parse(ledgers):
    return [json.loads(value) for records in ledgers.values() for _, value in records]


def check_transactions(booked, steps):
    """A transaction whose teller died while committing may be there or not."""
    found = Counter(entry["transaction"] for entry in booked)
    torn = {it["transaction"] for it in booked if found[it["transaction"]] != it["entries"]}
    assert not torn, f"transactions that are not whole: {sorted(torn)[:5]}"
    wrong = {it: steps[it] for it in found if steps[it] not in ("committing", "committed")}
    assert not wrong, f"visible transactions that were not committed: {wrong}"
    lost = [it for it, step in steps.items() if step == "committed" and it not in found]
    assert not lost, f"committed transactions that are missing: {lost[:5]}"


def check_balances(booked, transfers):
    found = Counter((entry["transfer"], entry["leg"]) for entry in booked)
    wanted = Counter(itertools.product(range(transfers), range(3)))
    assert found == wanted, f"booked twice: {list(found - wanted)[:5]}, never: {list(wanted - found)[:5]}"
    balances, expected = defaultdict(int), defaultdict(int)
    for entry in booked:
        balances[entry["account"]] += entry["amount"]
    for number in range(transfers):
        for account, amount in entries(transfer(number)):
            expected[account] += amount
    assert sum(balances.values()) == 0 and balances == expected, f"{balances}, not {expected}"


class Faults:
    """The faults of a teller are context managers, inside which a broker has its fault.

    A kill of all brokers at once counts as one.
    """

    def __init__(self, bank):
        self.bank, self.rig, self.counts = bank, bank.rig, Counter()
        #: The desks whose tellers are not paused.
        self.working = bank.desks

    def kills(self):
        return self.counts["broker kills"] + self.counts["teller kills"]

    def transaction_coordinator(self):
        return coordinator(self.rig, random.choice(self.bank.desks).transactional_id)

    def group_coordinator(self):
        return coordinator(self.rig, TELLERS, GROUP)

    def leader(self):
        return leader(self.rig, *random.choice(self.bank.partitions))

    def controller(self):
        return self.rig.healthy()["controller"]

    def kill_twice(self, nodes, while_down=lambda: None):
        """The second kill comes during the recovery from the first, or soon after it."""
        self.counts["broker kills"] += 2
        for node in nodes:
            self.rig.stop(node)
        while_down()
        nodes = [self.rig.bring_back(node) for node in nodes]
        time.sleep(random.uniform(0, RECOVERY_SECONDS))
        for node in nodes:
            self.rig.stop(node)
        for node in nodes:
            self.rig.bring_back(node)

    def restart(self, node):
        self.kill_twice([node])

    def restart_all(self, _):
        self.kill_twice(list(self.rig.running))

    def fail_over(self, node):
        self.kill_twice([node], lambda: self.bank.advance(self.working))

    def pause(self, node):
        self.counts["broker pauses"] += 1
        self.rig.running[node].send_signal(signal.SIGSTOP)
        if self.rig.kind == "cluster":
            self.bank.advance(self.working)
        else:
            time.sleep(random.uniform(0.5, 1.2) * TRANSACTION_SECONDS)
        self.rig.running[node].send_signal(signal.SIGCONT)

    def kill(self, desk):
        self.counts["teller kills"] += 1
        killed = desk.signal_in_transaction(signal.SIGKILL)
        until(f"the next teller of {desk.name}", lambda: desk.process is not killed)

    @contextlib.contextmanager
    def kill_teller(self, desk):
        self.kill(desk)
        yield

    def abandon_transaction(self, desk):
        """The next teller has another transactional id, so only the timeout ends the transaction."""
        desk.transactional_id = f"{desk.name}-{self.kills()}"
        return self.kill_teller(desk)

    @contextlib.contextmanager
    def replace_paused_teller(self, desk):
        """It wakes up in its transaction, after its successor has taken its transfers."""
        self.counts["teller pauses"] += 1
        zombie = desk.signal_in_transaction(signal.SIGSTOP)
        with desk.lock:
            desk.start()
        yield
        self.bank.advance([desk])
        zombie.send_signal(signal.SIGCONT)
        until("the replaced teller to be fenced", lambda: zombie.poll() is not None)

    @contextlib.contextmanager
    def pause_teller(self, desk):
        """It wakes up in its transaction, after at least its session timeout."""
        self.counts["teller pauses"] += 1
        zombie = desk.signal_in_transaction(signal.SIGSTOP)
        end = time.monotonic() + random.uniform(SESSION_SECONDS, TRANSACTION_SECONDS + 1)
        self.working = [it for it in self.bank.desks if it is not desk]
        yield
        time.sleep(max(0, end - time.monotonic()))
        self.bank.advance(self.working)
        self.working = self.bank.desks
        zombie.send_signal(signal.SIGCONT)


#: A cycle has four rounds, with 12 kills and 3 pauses. Each round kills a teller while all brokers are up,
#: and then has one fault of a teller and one of a broker.
TELLER_FAULTS = [Faults.kill_teller, Faults.abandon_transaction, Faults.replace_paused_teller,
                 Faults.pause_teller]
BROKER_FAULTS = [*[Faults.restart] * 3, Faults.pause]
ROLES = [Faults.transaction_coordinator, Faults.group_coordinator, Faults.leader, Faults.controller]


def cycle(kind):
    """In a cluster, a transaction coordinator fails over in every cycle."""
    broker = [(fault, Faults.leader) for fault in BROKER_FAULTS]
    if kind == "cluster":
        others = [Faults.restart, Faults.pause, Faults.restart_all]
        broker = [(Faults.fail_over, Faults.transaction_coordinator),
                  *zip(others, random.sample(ROLES, 3), strict=True)]
    return zip(*(random.sample(it, len(it)) for it in [TELLER_FAULTS, broker]), strict=True)


def transfers_are_booked_once_through_kills_and_pauses(rig):
    bank = Bank(rig, TRANSFERS_PER_SECOND if rig.is_full else TRANSFERS_PER_SECOND_MIN)
    with contextlib.closing(bank), open(rig.folder / "faults.log", "w", buffering=1) as log:
        faults = Faults(bank)
        bank.advance()
        while faults.kills() < rig.kills:
            for teller_fault, (broker_fault, role) in cycle(rig.kind):
                desk, node = random.choice(bank.desks), role(faults)
                print(time.strftime("%T"), f"after {faults.kills()} kills:", teller_fault.__name__, desk.name,
                      broker_fault.__name__, role.__name__, node, file=log)
                faults.kill(desk)
                with teller_fault(faults, desk):
                    broker_fault(faults, node)
                rig.settle()
                with bank.advancing():
                    bank.await_open_transactions()
        bank.check()
    count(f"bank, {rig.kind}", kills=faults.kills(), transfers=bank.sent, **faults.counts)
