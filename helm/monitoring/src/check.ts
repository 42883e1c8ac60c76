// Checks that the metrics, dashboards, alerts, alert tests and runbooks agree with each other.

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import test from "node:test";
import { parse } from "yaml";
import { dashboards } from "./dashboards.js";

const RUNBOOKS = "docs/operations/runbooks.md";
const GUIDE_FOLDERS = ["../../docs/operations", "../../docs/build"];
const SCOPE = '{job=~"holdfast.*"';

interface Alert {
  alert: string;
  expr: string;
  labels: { severity: string };
  annotations: { description: string; runbook_url: string };
}

interface AlertTest {
  promql_expr_test: { exp_samples: { labels: string }[] }[];
}

const read = (path: string) => readFileSync(path, "utf8");
const captures = (text: string, pattern: RegExp) => [...text.matchAll(pattern)].map((match) => match[1]);

const groups: { rules: Alert[] }[] = parse(read("../holdfast/rules/alerts.yaml")).groups;
const alerts = groups.flatMap((group) => group.rules);
const tests: AlertTest[] = parse(read("alerts.test.yaml"), { maxAliasCount: -1 }).tests;
const fired = tests.flatMap((it) => it.promql_expr_test).flatMap((it) => it.exp_samples.map((sample) => sample.labels));

test("the committed dashboards are current", () => {
  for (const { path, json } of dashboards) {
    assert.ok(read(path) === json, `${path} is outdated: run \`npm run generate\` in helm/monitoring`);
  }
});

test("every alert fires in a test, with the labels that its description uses", () => {
  for (const { alert, labels, annotations } of alerts) {
    const expected = [
      `alertname="${alert}"`,
      `severity="${labels.severity}"`,
      ...captures(annotations.description, /\$labels\.(\w+)/g).map((label) => `${label}=`),
    ];
    assert.ok(fired.some((sample) => expected.every((it) => sample.includes(it))), `no test expects ${expected}`);
  }
});

test("every alert links to its runbook, and every runbook has an alert", () => {
  const headings = captures(read(`../../${RUNBOOKS}`), /^### (.+)$/gm);
  assert.deepEqual(new Set(headings), new Set(alerts.map((it) => it.alert)));
  for (const { alert, annotations } of alerts) {
    assert.equal(annotations.runbook_url, `${RUNBOOKS}#${alert.toLowerCase()}`);
  }
});

test("every metric appears in a dashboard, an alert or a guide", () => {
  const guides = GUIDE_FOLDERS.flatMap((folder) =>
    readdirSync(folder).filter((name) => name.endsWith(".md")).map((name) => read(`${folder}/${name}`)),
  );
  const uses = [...dashboards.map((it) => it.json), ...alerts.map((it) => it.expr), ...guides].join("\n");
  const metrics = captures(read("../../docs/reference/metrics.md"), /^\| `(minca_host_\w+)`/gm);
  assert.ok(metrics.length > 0, "the reference lists no metrics");
  const unused = metrics.filter((name) => !new RegExp(`${name}(_bucket|_sum|_count)?\\b`).test(uses));
  assert.deepEqual(unused, [], `use or delete these metrics: ${unused.join(", ")}`);
});

test("every selector has the job matcher that the chart replaces", () => {
  for (const { alert, expr } of alerts) {
    for (const rest of captures(expr, /\b(?:minca_host_\w+|process_\w+|up\b)(.*?(?:[,}]|$))/gm)) {
      assert.ok(rest.startsWith(SCOPE), `${alert} has a selector without ${SCOPE}}`);
    }
  }
});
