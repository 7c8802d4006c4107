"""The alert rules and the dashboard of deploy/monitoring, with a real Prometheus that scrapes a cluster."""

import contextlib
import json
import re
import subprocess
import time
from pathlib import Path
from string import Template
from urllib.parse import urlencode

import yaml
from harness.operated import Operated
from harness.runner import Suite, options, run_suites, workspace
from rig import MODES, free_address, get, spawn, until

FILES = Path(__file__).resolve().parents[3] / "deploy/monitoring"
GROUPS = yaml.safe_load((FILES / "alerts.yaml").read_text())["groups"]
RULES = [it for group in GROUPS for it in group["rules"]]
DASHBOARD = json.loads((FILES / "dashboard.json").read_text())
VARIABLES = {"job": "thalweg", "instance": ".*", "__rate_interval": "10m"}
SELECTOR = re.compile(r"\b(?:thalweg_\w+|up\b)(?:\{[^}]*\})?")
GROUPING = re.compile(r"\b(?:by|without|on|ignoring) ?\(([^)]*)\)")


class Scraped(Operated):
    def set_up(self):
        """Uses each feature whose series appear only then."""
        self.use_directory()
        self.use_admin_ports(1, 2, 3)
        targets = list(self.admin_addresses.values())
        self.form()
        for mode in MODES:
            self.ask("topic", "create", mode, f"--storage-mode={mode}")
            self.produce(mode, range(3))
        self.check("local", range(3))
        self.ask("topic", "create", "held")
        self.eventually("topic", "produce", "held", "tomorrow", f"--timestamp=@{int(time.time()) + 86_400}")
        self.eventually("group", "reset-offsets", "readers", "--topic=local", "--to=earliest", "--yes")
        assert self.attempt("topic", "create", "local", "--broker", self.address()).returncode
        job = {"job_name": "thalweg", "scrape_interval": "3s", "static_configs": [{"targets": targets}]}
        (self.folder / "prometheus.yaml").write_text(yaml.safe_dump({"scrape_configs": [job]}))
        self.api = free_address()
        command = ["prometheus", "--config.file=prometheus.yaml", "--storage.tsdb.path=series",
                   f"--web.listen-address={self.api}"]
        with open(self.folder / "prometheus.log", "wb") as log:
            prometheus = self.cleanup.enter_context(spawn(command, stderr=log, cwd=self.folder))
        self.cleanup.callback(prometheus.kill)

        def has_scraped_all():
            assert prometheus.poll() is None, "Prometheus has exited"
            with contextlib.suppress(ConnectionError, AssertionError):
                return len(self.query("up == 1")) == len(targets)
        until("Prometheus to scrape all nodes", has_scraped_all)

    def query(self, expression):
        response = get(self.api, "/api/v1/query?" + urlencode({"query": expression}))
        assert response.status == 200, f"{expression}: {response.body}"
        return json.loads(response.body)["data"]["result"]

    def check_series(self, expression, labels):
        for series in until(f"a series for {expression}", lambda: self.query(expression)):
            assert set(labels) <= series["metric"].keys(), f"{expression}: {series} lacks one of {labels}"

    def check_selectors(self, expression, labels=()):
        """PromQL accepts unknown metrics and labels, so each selector is queried alone."""
        assert (selectors := SELECTOR.findall(expression)), expression
        grouped = re.findall(r"\w+", " ".join(GROUPING.findall(expression)))
        for selector in selectors:
            self.check_series(selector, [*labels, *grouped, *re.findall(r"(\w+)[=!]", selector)])


def every_alert_fires_and_resolves(_):
    tests = FILES / "alerts.test.yaml"
    done = subprocess.run(["promtool", "test", "rules", tests], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    checks = [it for test in yaml.safe_load(tests.read_text())["tests"] for it in test["alert_rule_test"]]
    tested = {(it["alertname"], bool(it["exp_alerts"])) for it in checks}
    assert tested == {(rule["alert"], fires) for rule in RULES for fires in (False, True)}


def alerts_name_exported_series(cluster):
    for rule in RULES:
        cluster.check_selectors(rule["expr"], re.findall(r"\$labels\.(\w+)", str(rule["annotations"])))


def every_panel_and_variable_has_data(cluster):
    for variable in DASHBOARD["templating"]["list"]:
        if variable["type"] == "query":
            selector, label = re.fullmatch(r"label_values\((.*), (\w+)\)", variable["query"]).groups()
            cluster.check_selectors(Template(selector).substitute(VARIABLES), [label])
    for panel in DASHBOARD["panels"]:
        for target in panel["targets"]:
            expression = Template(target["expr"]).substitute(VARIABLES)
            cluster.check_selectors(expression)
            cluster.check_series(expression, re.findall(r"\{\{(\w+)\}\}", target["legendFormat"]))


def a_dead_node_meets_the_conditions_of_its_alerts(cluster):
    names = ["ThalwegDown", "ThalwegNodeUnreachable", "ThalwegPartitionsUnderReplicated"]
    conditions = [next(rule["expr"] for rule in RULES if rule["alert"] == name) for name in names]
    until(f"none of {names}", lambda: not any(map(cluster.query, conditions)))
    cluster.stop(3)
    until(f"all of {names}", lambda: all(map(cluster.query, conditions)))


SUITES = [
    Suite([alerts_name_exported_series, every_panel_and_variable_has_data,
           a_dead_node_meets_the_conditions_of_its_alerts], Scraped.set_up),
    Suite([every_alert_fires_and_resolves]),
]

if __name__ == "__main__":
    asked = options(__doc__).parse_args()
    with workspace() as folder:
        run_suites(asked, folder, SUITES, Scraped)
