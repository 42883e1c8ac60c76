// Queries, panels and layout shared by the dashboards.

import * as common from "@grafana/grafana-foundation-sdk/common";
import * as grafana from "@grafana/grafana-foundation-sdk/dashboard";
import { DataqueryBuilder } from "@grafana/grafana-foundation-sdk/prometheus";
import { PanelBuilder as Stat } from "@grafana/grafana-foundation-sdk/stat";
import { PanelBuilder as TimeSeries } from "@grafana/grafana-foundation-sdk/timeseries";

const DATASOURCE = { type: "prometheus", uid: "${datasource}" };
const GRID_WIDTH = 24;

/** The lines that fit into a graph's legend. */
const MAX_LINES = 10;

/** The names of the series that stand for a failure of the host. */
const FAILURES = "error|internal_error|failed|corrupt|damaged|unavailable|overloaded|shutdown|expired|lost|unowned|unreachable|upload_failed|invalid|rejected|5[0-9][0-9]";

/** Grafana's unit ids. */
type Unit = "short" | "s" | "ops" | "reqps" | "wps" | "bytes" | "decbytes" | "suffix:×" | "Bps" | "percentunit" | "currencyUSD";

/** PromQL expressions by legend. */
type Queries = Record<string, string>;

/** Selects a metric of the chosen installation. */
export function series(name: string, matchers?: string): string {
  return `${name}{job="$job"${matchers ? `, ${matchers}` : ""}}`;
}

export const metric = (name: string, matchers?: string) => series(`minca_host_${name}`, matchers);
/** Selects a series that a rule in `rules/alerts.yaml` records. */
export const recorded = (name: string, matchers?: string) => series(`holdfast:${name}`, matchers);
export const rate = (selector: string) => `rate(${selector}[$__rate_interval])`;
export const sum = (expr: string) => `sum(${expr})`;
export const max = (expr: string) => `max(${expr})`;

/** A counter's increase over the selected period. */
export const total = (name: string, matchers?: string) => sum(`increase(${metric(name, matchers)}[$__range])`);

/** One line per value of `label`. */
export function by(label: string, expr: string, aggregation: "sum" | "max" = "sum"): Queries {
  return { [`{{${label}}}`]: `${aggregation} by (${label}) (${expr})` };
}

/** A counter's rate, with one line per value of `label`. */
export function rateBy(label: string, name: string, matchers?: string): Queries {
  return by(label, rate(metric(name, matchers)));
}

/** `used / limit`, with one line per process. */
export function utilization(used: string, limit: string, suffix = ""): Queries {
  return { [`{{instance}}${suffix}`]: `sum by (instance) (${used}) / sum by (instance) (${limit})` };
}

function quantile(q: number, histogram: string, labels: string): string {
  return `histogram_quantile(${q}, sum by (${labels}) (${rate(metric(`${histogram}_bucket`))}))`;
}

export function percentiles(histogram: string): Queries {
  return Object.fromEntries([50, 90, 99].map((p) => [`p${p}`, quantile(p / 100, histogram, "le")]));
}

export function p99By(label: string, histogram: string): Queries {
  return { [`{{${label}}}`]: quantile(0.99, histogram, `le, ${label}`) };
}

const fixed = (color: string) => [{ id: "color", value: { mode: grafana.FieldColorModeId.Fixed, fixedColor: color } }];
const shades = (color: string) => new grafana.FieldColorBuilder().mode(grafana.FieldColorModeId.Shades).fixedColor(color);

function targets(queries: Queries): DataqueryBuilder[] {
  return Object.entries(queries).map(([legend, expr], index) =>
    new DataqueryBuilder().refId(String.fromCharCode(65 + index)).expr(expr).legendFormat(legend),
  );
}

function legend(placement: common.LegendPlacement): common.VizLegendOptionsBuilder {
  return new common.VizLegendOptionsBuilder().showLegend(true).displayMode(common.LegendDisplayMode.List).placement(placement);
}

/** For a narrow graph with few lines. */
export const legendBelow = () => legend(common.LegendPlacement.Bottom);

/** Leaves out the lines that stay at zero in the selected period, and keeps the highest of the others. */
function withoutZeros(queries: Queries): Queries {
  const legends = Object.keys(queries);
  const groups = legends.filter((text) => text.includes("{{")).length;
  const lines = Math.floor((MAX_LINES - legends.length + groups) / Math.max(groups, 1));
  return Object.fromEntries(
    Object.entries(queries).map(([text, expr]) => [
      text,
      `(${expr})\nand topk(${lines}, max_over_time((${expr})[$__range:$__interval] @ end()) > 0)`,
    ]),
  );
}

/** Lines over time. Failures are red. The others are blue by default, because Grafana's palette would make some of them red. */
export function graph(title: string, unit: Unit, description: string, queries: Queries): TimeSeries {
  const panel = new TimeSeries()
    .title(title)
    .description(description)
    .unit(unit)
    .min(0)
    .height(8)
    .fillOpacity(10)
    .noValue("Zero, or no data")
    .showPoints(common.VisibilityMode.Auto)
    .colorScheme(shades("blue"))
    .overrideByRegexp(`/^(${FAILURES})$/`, [{ id: "color", value: shades("red").build() }])
    .overrideByRegexp("/^(ok|admitted|attached|stored|created|applied)$/", fixed("green"))
    .overrideByRegexp("/^(restarts|detached|cancelled|deferred|repaired|alert threshold)$/", fixed("orange"))
    .overrideByRegexp("/^(p99|out|put|commit|files|queued|paid|lapsed|waiting handshakes|.* worker)$/", fixed("purple"))
    .overrideByRegexp("/^(p90|list|read|grace)$/", fixed("yellow"))
    .legend(legend(common.LegendPlacement.Right))
    .tooltip(
      new common.VizTooltipOptionsBuilder()
        .mode(common.TooltipDisplayMode.Multi)
        .sort(common.SortOrder.Descending),
    )
    .targets(targets(withoutZeros(queries)).map((target) => target.range()));
  return unit === "s" ? panel : panel.axisSoftMax(1);
}

/** A graph in which every line is a failure. */
export function failures(title: string, unit: Unit, description: string, queries: Queries): TimeSeries {
  return graph(title, unit, description, queries).colorScheme(shades("red"));
}

/** Colours, each with the lowest value that has it, in ascending order. */
type Colors = Partial<Record<"red" | "orange" | "blue" | "green" | "text", number>>;

/** For a count that should be zero. */
export const ZERO_IS_GOOD: Colors = { green: 0, red: 1 };

/** The current value. Missing data gets the base colour, which is neutral. */
export function stat(title: string, unit: Unit, description: string, query: string | Queries, colors: Colors = {}): Stat {
  const steps = [{ value: null, color: "text" }, ...Object.entries(colors).map(([color, value]) => ({ value, color }))];
  return new Stat()
    .title(title)
    .description(description)
    .unit(unit)
    .height(4)
    .noValue("No data")
    .graphMode(common.BigValueGraphMode.None)
    .colorMode(common.BigValueColorMode.Value)
    .reduceOptions(new common.ReduceDataOptionsBuilder().calcs(["lastNotNull"]))
    .thresholds(new grafana.ThresholdsConfigBuilder().mode(grafana.ThresholdsMode.Absolute).steps(steps))
    .targets(targets(typeof query === "string" ? { [title]: query } : query).map((target) => target.instant()));
}

/** The names and colours of the values 0, 1, 2 and so on. */
export type States = { text: string; color: keyof Colors }[];

/** The current value, as the name of a state. */
export function state(title: string, description: string, query: string | Queries, states: States): Stat {
  const colors = Object.fromEntries(states.map(({ color }, value) => [color, value]));
  const options = Object.fromEntries(states.entries());
  return stat(title, "short", description, query, colors).mappings([{ type: grafana.MappingType.ValueToText, options }]);
}

/** A strip whose colour is the lowest state in each step, so a long period does not hide a short fault. */
export function stateHistory(title: string, selector: string, states: States): TimeSeries {
  const queries = states.map(({ text }, value) => [text, `group(min_over_time(${selector}[$__interval]) == ${value})`]);
  const panel = new TimeSeries()
    .title(title)
    .description(`${states.map(({ text, color }) => `${text} is ${color}.`).join(" ")} A gap means that there is no data.`)
    .min(0)
    .max(1)
    .height(4)
    .interval("15s")
    .maxDataPoints(120)
    .drawStyle(common.GraphDrawStyle.Bars)
    .barWidthFactor(1)
    .fillOpacity(100)
    .showPoints(common.VisibilityMode.Never)
    .overrideByFieldType("number", [{ id: "custom.axisPlacement", value: common.AxisPlacement.Hidden }])
    .legend(legendBelow().showLegend(false))
    .targets(targets(Object.fromEntries(queries)).map((target) => target.range()));
  for (const { text, color } of states) {
    panel.overrideByName(text, fixed(color));
  }
  return panel;
}

/** Maps each heading to lines of panels. The panels of a line share its width equally. */
type Rows = Record<string, (Stat | TimeSeries)[][]>;

/** Positions the rows. A collapsed row contains its panels, which take no room until it opens. */
function layOut(open: Rows, collapsed: Rows): (grafana.Panel | grafana.RowPanel)[] {
  const items: (grafana.Panel | grafana.RowPanel)[] = [];
  let id = 0;
  let top = 0;
  for (const [heading, lines] of Object.entries({ ...open, ...collapsed })) {
    const row = new grafana.RowBuilder(heading).id(++id).gridPos({ x: 0, y: top, w: GRID_WIDTH, h: 1 }).build();
    row.collapsed = heading in collapsed;
    items.push(row);
    let y = top + 1;
    for (const line of lines) {
      if (GRID_WIDTH % line.length !== 0) {
        throw new Error(`${heading}: ${line.length} panels cannot share ${GRID_WIDTH} columns`);
      }
      const panels = line.map((panel) => panel.id(++id).datasource(DATASOURCE).build());
      const w = GRID_WIDTH / line.length;
      const h = Math.max(...panels.map((panel) => panel.gridPos?.h ?? 0));
      const placed = panels.map((panel, index) => ({ ...panel, gridPos: { x: index * w, y, w, h } }));
      (row.collapsed ? row.panels : items).push(...placed);
      y += h;
    }
    top = row.collapsed ? top + 1 : y;
  }
  return items;
}

/** `open` is the first screen. A panel belongs in `collapsed` only if a runbook or a capacity decision needs it. */
export function dashboard(uid: string, title: string, open: Rows, collapsed: Rows): grafana.Dashboard {
  const builder = new grafana.DashboardBuilder(title)
    .uid(uid)
    .tags(["holdfast"])
    .time({ from: "now-6h", to: "now" })
    .refresh("30s")
    .tooltip(grafana.DashboardCursorSync.Crosshair)
    .link(
      new grafana.DashboardLinkBuilder("Holdfast")
        .type(grafana.DashboardLinkType.Dashboards)
        .tags(["holdfast"])
        .includeVars(true)
        .keepTime(true),
    )
    .withVariable(new grafana.DatasourceVariableBuilder("datasource").label("Data source").type("prometheus"))
    .withVariable(
      new grafana.QueryVariableBuilder("job")
        .label("Installation")
        .datasource(DATASOURCE)
        .query("label_values(minca_host_build_info, job)")
        .refresh(grafana.VariableRefresh.OnTimeRangeChanged)
        .sort(grafana.VariableSort.AlphabeticalAsc),
    )
    .annotation(
      new grafana.AnnotationQueryBuilder()
        .name("Restarts")
        .datasource(DATASOURCE)
        .enable(true)
        .iconColor("purple")
        .expr(`${series("process_start_time_seconds")} * 1000`)
        .useValueForTime(true)
        .titleFormat("{{instance}} started"),
    );
  const built = { ...builder.build(), panels: layOut(open, collapsed) };
  // The SDK's default placement hides the links in a menu.
  built.links?.forEach((link) => delete link.placement);
  return built;
}
