"""Headless Chromium, told what to do over a pipe: the DevTools protocol, one JSON message up to each zero byte."""

import fcntl
import json
import os
import shutil
import subprocess
import tempfile
import threading
import time

PATIENCE = 900  # seconds for all of it: a busy machine starts a browser slowly

class Browser:
    """One empty page, in a profile of its own. To be used with `with`."""
    def __init__(self, width, height):
        names = ("chromium", "chromium-browser", "google-chrome")
        found = next(filter(None, map(shutil.which, names)), None)
        assert found, "no Chromium: install Debian's package chromium"
        self.profile = tempfile.TemporaryDirectory(ignore_cleanup_errors=True)
        command = [
            found, "--headless", "--remote-debugging-pipe", "--disable-gpu", "--disable-quic", "--no-first-run",
            "--disable-background-networking", "--disable-component-update", "--disable-sync",
            f"--user-data-dir={self.profile.name}"]
        if os.geteuid() == 0:  # it has no sandbox for root
            command.append("--no-sandbox")
        theirs, out = os.pipe()
        back, answers = os.pipe()
        # It reads from 3 and writes to 4, which these must not be themselves.
        theirs_high, answers_high = (fcntl.fcntl(end, fcntl.F_DUPFD_CLOEXEC, 10) for end in (theirs, answers))
        os.close(theirs)
        os.close(answers)

        def wire():
            os.dup2(theirs_high, 3)
            os.dup2(answers_high, 4)

        quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        self.process = subprocess.Popen(command, preexec_fn=wire, pass_fds=(3, 4), start_new_session=True, **quiet)
        os.close(theirs_high)
        os.close(answers_high)
        self.out, self.back = os.fdopen(out, "wb", buffering=0), os.fdopen(back, "rb")
        self.last, self.session, self.events, self.rest = 0, None, [], b""
        # Whoever waits for an answer then gets the end of the pipe.
        self.watchdog = threading.Timer(PATIENCE, self.process.kill)
        self.watchdog.start()
        try:
            target = self.call("Target.createTarget", url="about:blank")["targetId"]
            self.session = self.call("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
            for domain in ("Page", "Runtime", "Network", "Log"):
                self.call(f"{domain}.enable")
            self.resize(width, height)
        except BaseException:
            self.__exit__()
            raise

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.watchdog.cancel()
        self.process.kill()
        self.process.wait()
        self.out.close()
        self.back.close()
        self.profile.cleanup()

    def call(self, method, **parameters):
        self.last += 1
        message = {"id": self.last, "method": method, "params": parameters}
        if self.session:
            message["sessionId"] = self.session
        self.out.write(json.dumps(message).encode() + b"\0")
        while True:
            answer = self.receive()
            if answer.get("id") == self.last:
                assert "error" not in answer, f"{method}: {answer['error']}"
                return answer["result"]
            self.events.append(answer)

    def receive(self):
        while b"\0" not in self.rest:
            more = self.back.read1(1 << 16)
            assert more, f"the browser ended, or took more than {PATIENCE} s"
            self.rest += more
        message, self.rest = self.rest.split(b"\0", 1)
        return json.loads(message)

    def resize(self, width, height):
        self.call("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False)

    def ask(self, expression):
        """What a JavaScript expression comes to on the page."""
        answer = self.call("Runtime.evaluate", expression=expression, returnByValue=True)
        assert "exceptionDetails" not in answer, f"{expression}: {answer['exceptionDetails']}"
        return answer["result"].get("value")

    def wait(self, expression):
        """Until a JavaScript expression is true."""
        deadline = time.monotonic() + PATIENCE / 4
        while not self.ask(expression):
            assert time.monotonic() < deadline, f"this never came true: {expression}"
            time.sleep(0.05)

    def requests(self):
        """Every address that was asked for so far."""
        asked = (event for event in self.events if event["method"] == "Network.requestWillBeSent")
        return [event["params"]["request"]["url"] for event in asked]

    def complaints(self):
        """Errors of scripts, and what the browser refused."""
        thrown = [event["params"]["exceptionDetails"] for event in self.events
                  if event["method"] == "Runtime.exceptionThrown"]
        logged = [event["params"]["entry"]["text"] for event in self.events if event["method"] == "Log.entryAdded"]
        return thrown + logged
