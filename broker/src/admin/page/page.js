"use strict";

// Names of topics and groups come from clients: they are only ever set as text.

const POLL_MS = 1000;
const PATIENCE_MS = 5000;
const TYPING_MS = 150;
const SMOOTH_SECONDS = 3;
// As in the alert ThalwegDiskSpaceLow.
const FREE_SHARE_MIN = 0.1;
const STAGES = { queue: "Queue", group: "Group", device: "Device", publish: "Publish", store: "Object store" };
const MANIFESTS = { disk: "Tiered and hybrid", diskless: "Diskless" };
const STATES = {
  Stable: ["Stable", "good"],
  Empty: ["Empty", ""],
  PreparingRebalance: ["Joining", "busy"],
  CompletingRebalance: ["Assigning", "busy"],
  Assigning: ["Assigning", "busy"],
  Reconciling: ["Reconciling", "busy"],
};

const by = (id) => document.getElementById(id);

function element(name, text, style) {
  const made = document.createElement(name);
  if (text !== undefined) made.textContent = text;
  if (style) made.className = style;
  return made;
}

// Numbers, short enough to be read at a glance.

function scaled(value, step, units) {
  let at = 0;
  while (value >= step && at < units.length - 1) {
    value /= step;
    at += 1;
  }
  const whole = at === 0 && Number.isInteger(value);
  const digits = whole || value >= 99.95 ? 0 : value >= 9.995 ? 1 : 2;
  return [value.toFixed(digits), units[at]];
}
const bytes = (value) => (value === null ? "–" : scaled(Math.round(value), 1000, ["B", "kB", "MB", "GB", "TB", "PB"]).join(" "));
const count = (value) =>
  value < 100000 ? Math.round(value).toLocaleString("en") : scaled(value, 1000, ["", "k", "M", "G", "T"]).join("");
function duration(ns) {
  if (ns < 1000) return `${ns} ns`;
  const [value, unit] = scaled(ns / 1000, 1000, ["µs", "ms", "s"]);
  return `${value} ${unit}`;
}
const some = (number, one, many) => `${count(number)} ${number === 1 ? one : many}`;

// The chart: the latest second at the right edge.

function ceiling(value) {
  const power = 10 ** Math.floor(Math.log10(Math.max(value, 1000)));
  return power * [1, 2, 5, 10].find((step) => step * power >= value);
}

function shape(name, attributes, text) {
  const made = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const [key, value] of Object.entries(attributes)) made.setAttribute(key, value);
  if (text) made.textContent = text;
  return made;
}

let drawn = [[], 180];

function draw(moments, most) {
  drawn = [moments, most];
  const chart = by("chart");
  const width = chart.clientWidth;
  const bottom = chart.clientHeight - 18;
  const lines = [["in", "produced_bytes"], ["out", "fetched_bytes"]];
  const top = ceiling(Math.max(0, ...moments.flatMap((moment) => lines.map(([, field]) => moment[field]))));
  const parts = [];
  const labels = [];
  for (const level of [0, 0.5, 1]) {
    const y = Math.round(bottom * (1 - level)) + 0.5;
    parts.push(shape("line", { class: "grid", x1: 0, x2: width, y1: y, y2: y }));
    if (level > 0) labels.push(shape("text", { x: 0, y: y + 13 }, `${bytes(top * level)}/s`));
  }
  const step = width / (most - 1);
  const first = width - step * (moments.length - 1);
  for (const [style, field] of moments.length > 1 ? lines : []) {
    const points = moments.map((moment, at) => {
      const y = bottom * (1 - moment[field] / top);
      return `${(first + at * step).toFixed(1)} ${y.toFixed(1)}`;
    });
    const line = `M${points.join("L")}`;
    parts.push(shape("path", { class: `area ${style}`, d: `${line}L${width} ${bottom}L${first} ${bottom}Z` }));
    parts.push(shape("path", { class: `line ${style}`, d: line }));
  }
  const foot = chart.clientHeight - 2;
  parts.push(shape("text", { x: 0, y: foot }, `${Math.round(most / 60)} min ago`));
  parts.push(shape("text", { x: width, y: foot, "text-anchor": "end" }, "now"));
  chart.replaceChildren(...parts, ...labels);
}

// Lists: a row stays the same element for as long as its name is there, so what is open stays open.

function list(id, items, cells, details) {
  const place = by(id);
  const known = new Map([...place.children].map((row) => [row.dataset.name, row]));
  const rows = items.map((item) => {
    const row = known.get(item.name) ?? element("details");
    if (!row.firstChild) {
      row.dataset.name = item.name;
      row.append(element("summary", "", "row"), element("ul"));
    }
    known.delete(item.name);
    const [summary, more] = row.children;
    summary.replaceChildren(element("span", item.name), ...cells(item));
    more.replaceChildren(...details(item).map((texts) => {
      if (texts instanceof Element) return texts;
      const line = element("li");
      line.append(...texts.map((text) => element("span", text)));
      return line;
    }));
    return row;
  });
  for (const gone of known.values()) gone.remove();
  rows.forEach((row, at) => {
    if (place.children[at] !== row) place.insertBefore(row, place.children[at] ?? null);
  });
}

// The page's address says after which name each list starts.
function note(id, { count: all, shown, more }, none) {
  const isUnmatched = shown.length === 0 && by(`${id}-filter`).value !== "";
  by(`${id}-note`).textContent = all === 0 ? none : isUnmatched ? "No name matches." : "";
  const [first, next] = [by(`${id}-first`), by(`${id}-next`)];
  const query = new URLSearchParams(location.search);
  first.hidden = !query.has(`${id}_after`);
  query.delete(`${id}_after`);
  first.href = `?${query}`;
  next.hidden = more === 0 || shown.length === 0;
  query.set(`${id}_after`, shown.at(-1)?.name ?? "");
  next.href = `?${query}`;
  next.textContent = `Next (${count(more)} more)`;
}

// The broker filters, because the page has only a part of a long list.
function filter(id) {
  const input = by(`${id}-filter`);
  input.value = new URLSearchParams(location.search).get(`${id}_filter`) ?? "";
  input.addEventListener("input", () => {
    const query = new URLSearchParams(location.search);
    query.delete(`${id}_after`);
    if (input.value === "") query.delete(`${id}_filter`);
    else query.set(`${id}_filter`, input.value);
    history.replaceState(null, "", `?${query}`);
    clearTimeout(typing);
    typing = setTimeout(look, TYPING_MS);
  });
}

let typing;

// A sum that lacks the partitions whose leaders have not reported.
const atLeast = (row, text) => (row.is_partial && text !== "–" ? `≥ ${text}` : text);

function placement({ leader, replicas, in_sync }) {
  const behind = replicas.filter((node) => !in_sync.includes(node));
  const parts = [leader === null ? "no leader" : `leader ${leader}`, `replicas ${replicas.join(", ")}`];
  return [...parts, ...(behind.length > 0 ? [`out of sync ${behind.join(", ")}`] : [])].join(" · ");
}

const inStore = (row) => (row.store_bytes ? [`${atLeast(row, bytes(row.store_bytes))} in the store`] : []);

function setting({ name, value, source }) {
  const line = element("li", undefined, "setting");
  const note = source === "topic" ? "" : source === "broker" ? " (broker's default)" : " (default)";
  line.append(element("div", name), element("div", `${value}${note}`, note && "soft"));
  return line;
}

function topics(rows, isCluster) {
  const notes = (one) => [...inStore(one), ...(isCluster ? [placement(one)] : [])].join(" · ");
  const cells = (topic) => [
    element("span", count(topic.partition_count)),
    element("span", atLeast(topic, count(topic.records))),
    element("span", atLeast(topic, bytes(topic.bytes))),
    element("small", [topic.mode, ...inStore(topic)].join(" · "), "mode soft"),
  ];
  const details = (topic) => {
    const lines = topic.partitions.map((one) => [
      `Partition ${one.index}`,
      one.log_end === null
        ? "offsets unknown"
        : `offsets ${one.log_start.toLocaleString("en")} to ${one.log_end.toLocaleString("en")}`,
      bytes(one.bytes),
      ...(notes(one) ? [notes(one)] : []),
    ]);
    const more = topic.partition_count - topic.partitions.length;
    return more > 0 ? [...lines, [`and ${count(more)} more`]] : lines;
  };
  list("topics", rows.shown, cells, (topic) => [...details(topic), ...topic.settings.map(setting)]);
  note("topics", rows, "None yet. A topic comes into being with its first record.");
}

function groups(rows, hasAll) {
  const cells = (group) => {
    const [state, style] = STATES[group.state] ?? [group.state, ""];
    return [
      element("span", state, `state ${style}`),
      element("span", count(group.members)),
      element("span", group.lag === null ? "–" : atLeast(group, count(group.lag))),
    ];
  };
  const lags = (group) => {
    if (group.is_forwarder) return [["A forwarder, which reads no topic. “thalweg log forward --status” shows its lag."]];
    const behind = (lag) => (lag === 0 && !group.is_partial ? "up to date" : `${some(lag, "record", "records")} behind`);
    const lines = group.topics.map(([topic, lag]) => [topic, atLeast(group, behind(lag))]);
    if (group.is_partial) lines.push(["Partitions whose leaders have not reported are not counted."]);
    return lines.length > 0 ? lines : [["Nothing committed yet"]];
  };
  const details = (group) => (group.type === "consumer" ? [["group.protocol", "consumer"], ...lags(group)] : lags(group));
  list("groups", rows.shown, cells, details);
  note("groups", rows, "None yet. Consumers that share their work are a group.");
  if (!hasAll) by("groups-note").textContent = "Groups may be missing: a coordinator has not reported.";
}

function cluster(status, space = {}) {
  by("cluster-card").hidden = !status;
  if (!status) return;
  const problems = (node) => [node.error, node.problems].flat().filter(Boolean);
  const style = (node) => ({ up: problems(node).length > 0 ? "busy" : "good", down: "bad" })[node.state] ?? "busy";
  const cells = (node) => [
    element("span", node.state, `state ${style(node)}`),
    element("span", count(node.leaders)),
    element("span", count(node.lag_records)),
    ...problems(node).map((text) => element("small", text, "problem")),
  ];
  const details = (node) => [[
    node.addresses.kafka,
    ...(node.rack ? [`rack ${node.rack}`] : []),
    some(node.replicas, "replica", "replicas"),
    ...(space[node.id] ? [`${bytes(space[node.id].free_bytes)} free`] : []),
    node.id === status.controller ? "controller" : node.is_voter ? "voter" : "learner",
  ]];
  list("nodes", status.nodes.map((node) => ({ ...node, name: `Node ${node.id}` })), cells, details);
  by("cluster-note").textContent = `${some(status.partitions, "partition", "partitions")}. With the internal ones: `
    + `${count(status.under_replicated)} under-replicated, ${count(status.offline)} offline, `
    + `${count(status.moving)} moving. Throughput, latency, connections and errors are those of this node.`;
}

function store(manifests) {
  by("store-card").hidden = manifests.length === 0;
  const fields = ["object_bytes", "upload_backlog_bytes", "rewrite_backlog_bytes", "garbage_bytes"];
  by("manifests").replaceChildren(...manifests.map((manifest) => {
    const made = element("tr");
    const head = element("th", MANIFESTS[manifest.name] ?? manifest.name);
    head.scope = "row";
    made.append(head, ...fields.map((field) => element("td", bytes(manifest[field]))));
    return made;
  }));
}

function flow(moments, most) {
  const latest = moments.slice(-SMOOTH_SECONDS);
  const rate = (field) => latest.reduce((sum, moment) => sum + moment[field], 0) / Math.max(latest.length, 1);
  for (const [id, kind] of [["in", "produced"], ["out", "fetched"]]) {
    by(`${id}-bytes`).textContent = `${bytes(rate(`${kind}_bytes`))}/s`;
    by(`${id}-records`).textContent = `${count(rate(`${kind}_records`))} records/s`;
  }
  draw(moments, most);
}

function latencies(appends, stages) {
  const row = (name, latency) => {
    const made = element("tr");
    const head = element("th", name);
    head.scope = "row";
    const cell = (field) => element("td", latency ? duration(latency[field]) : "–");
    made.append(head, cell("p50_ns"), cell("p99_ns"), cell("p999_ns"));
    return made;
  };
  by("appends").replaceChildren(row("Append", appends));
  by("stages").replaceChildren(...stages.map(([stage, latency]) => row(STAGES[stage], latency)));
}

// Says which limit of the disk has slowed commits in the last ten polls.
const disks = [];
function disk(now) {
  disks.push(now);
  const before = disks.length > 10 ? disks.shift() : disks[0];
  const seconds = (field) => (now[field] - before[field]) / 1e9;
  const [iops, bandwidth] = [seconds("iops_limited_ns"), seconds("bandwidth_limited_ns")];
  const limit = iops > bandwidth ? `${count(now.iops)} IOPS` : `${Math.round(now.bytes_per_s / 1e6)} MB/s`;
  by("disk-note").hidden = iops + bandwidth < 1;
  by("disk-note").textContent = `Appends are waiting for the disk, which is at its limit of about ${limit}.`;
}

// Of several nodes, this shows the one whose disk is fullest.
function freeSpace(space, isCluster) {
  const share = (one) => one.free_bytes / one.total_bytes;
  const [node, fullest] = Object.entries(space).sort(([, a], [, b]) => share(a) - share(b))[0] ?? [];
  by("space-title").textContent = isCluster && fullest ? `Free disk, node ${node}` : "Free disk";
  by("space").textContent = bytes(fullest?.free_bytes ?? null);
  by("space").title = fullest ? `of ${bytes(fullest.total_bytes)}` : "";
  by("space").className = fullest && share(fullest) < FREE_SHARE_MIN ? "some" : "";
}

function errors(seen) {
  const all = seen.reduce((sum, [, times]) => sum + times, 0);
  by("error-count").textContent = count(all);
  by("error-count").className = all > 0 ? "some" : "";
  by("errors-card").hidden = all === 0;
  by("errors").replaceChildren(...seen.map(([name, times]) => {
    const line = element("li");
    line.append(element("span", name), element("span", count(times)));
    return line;
  }));
}

function health(text, style) {
  by("health").textContent = text;
  by("health").className = `state ${style}`;
}

function show(overview) {
  by("broker").textContent = `${overview.version} · node ${overview.node_id} · cluster ${overview.cluster_id}`;
  health(overview.headline, overview.is_healthy ? "good" : "bad");
  by("problems-card").hidden = overview.problems.length === 0;
  by("problems").replaceChildren(...overview.problems.map((text) => element("li", text, "problem")));
  flow(overview.moments, overview.moments_max);
  latencies(overview.appends, overview.stages);
  disk(overview.disk);
  by("connections").textContent = count(overview.connections);
  by("topic-count").textContent = count(overview.topics.count);
  by("group-count").textContent = count(overview.groups.count);
  errors(overview.errors);
  freeSpace(overview.space, overview.cluster !== null);
  cluster(overview.cluster, overview.space);
  store(overview.manifests);
  topics(overview.topics, overview.cluster !== null);
  groups(overview.groups, overview.has_all_groups);
}

async function look() {
  let lost = true;
  try {
    const query = location.search;
    const answer = await fetch(`overview${query}`, { signal: AbortSignal.timeout(PATIENCE_MS) });
    if (answer.ok) {
      const overview = await answer.json();
      // A filter may have changed meanwhile.
      if (query === location.search) show(overview);
      lost = false;
    } else {
      health((await answer.text()).trim(), "bad");
    }
  } catch {
    health("No answer", "bad");
  }
  document.body.classList.toggle("lost", lost);
}

async function watch() {
  // Nobody looks at a hidden page, so it asks nothing.
  if (!document.hidden) await look();
  setTimeout(watch, POLL_MS);
}

addEventListener("resize", () => draw(...drawn));
document.addEventListener("visibilitychange", () => document.hidden || look());
filter("topics");
filter("groups");
watch();
