// Queries, panels and layout shared by the dashboards.

import * as common from "@grafana/grafana-foundation-sdk/common";
import * as grafana from "@grafana/grafana-foundation-sdk/dashboard";
import { DataqueryBuilder } from "@grafana/grafana-foundation-sdk/prometheus";
import { PanelBuilder as Stat } from "@grafana/grafana-foundation-sdk/stat";
import { PanelBuilder as TimeSeries } from "@grafana/grafana-foundation-sdk/timeseries";

const DATASOURCE = { type: "prometheus", uid: "${datasource}" };
const GRID_WIDTH = 24;

/** Grafana's unit ids. */
type Unit = "short" | "s" | "ops" | "reqps" | "wps" | "bytes" | "Bps" | "percentunit" | "currencyUSD";

/** PromQL expressions by legend. */
type Queries = Record<string, string>;

/** Selects a metric of the chosen installation. */
export function series(name: string, matchers?: string): string {
  return `${name}{job="$job"${matchers ? `, ${matchers}` : ""}}`;
}

export const metric = (name: string, matchers?: string) => series(`minca_host_${name}`, matchers);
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

/** Leaves out the lines that are zero, for a label with many values. */
export function nonZero(queries: Queries): Queries {
  return Object.fromEntries(Object.entries(queries).map(([legend, expr]) => [legend, `${expr} > 0`]));
}

/** The number of ready processes whose role is not `other`. It is 0 if the only targets have that role or are down. */
export function ready(other: "front" | "worker"): string {
  const processes = `${metric("ready")} and on (instance) ${metric("build_info", `role!="${other}"`)}`;
  return `(${sum(processes)} or 0 * count(${series("up")}))`;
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

export function graph(title: string, unit: Unit, description: string, queries: Queries): TimeSeries {
  const targets = Object.entries(queries).map(([legend, expr], index) =>
    new DataqueryBuilder().refId(String.fromCharCode(65 + index)).expr(expr).legendFormat(legend).range(),
  );
  const panel = new TimeSeries()
    .title(title)
    .description(description)
    .unit(unit)
    .min(0)
    .height(8)
    .fillOpacity(10)
    .showPoints(common.VisibilityMode.Auto)
    .legend(
      new common.VizLegendOptionsBuilder()
        .showLegend(true)
        .displayMode(common.LegendDisplayMode.List)
        .placement(common.LegendPlacement.Bottom),
    )
    .tooltip(
      new common.VizTooltipOptionsBuilder()
        .mode(common.TooltipDisplayMode.Multi)
        .sort(common.SortOrder.Descending),
    )
    .targets(targets);
  return unit === "percentunit" ? panel.axisSoftMax(1) : panel;
}

/** A single number. It is red below `goodFrom`, or from `badFrom` upwards, or if it shows `missing` for no data. */
export function stat(
  title: string,
  unit: Unit,
  description: string,
  expr: string,
  { goodFrom, badFrom, missing }: { goodFrom?: number; badFrom?: number; missing?: string } = {},
): Stat {
  const [base, above] = goodFrom === undefined ? ["green", "red"] : ["red", "green"];
  const value = goodFrom ?? badFrom;
  const steps =
    value === undefined
      ? [{ value: null, color: "text" }]
      : [{ value: null, color: base }, { value, color: above }];
  const noData: grafana.SpecialValueMap = {
    type: grafana.MappingType.SpecialValue,
    options: { match: grafana.SpecialValueMatch.Null, result: { text: missing, color: "red" } },
  };
  return (missing === undefined ? new Stat() : new Stat().mappings([noData]))
    .title(title)
    .description(description)
    .unit(unit)
    .height(4)
    .graphMode(common.BigValueGraphMode.None)
    .colorMode(common.BigValueColorMode.Value)
    .reduceOptions(new common.ReduceDataOptionsBuilder().calcs(["lastNotNull"]))
    .thresholds(new grafana.ThresholdsConfigBuilder().mode(grafana.ThresholdsMode.Absolute).steps(steps))
    .withTarget(new DataqueryBuilder().refId("A").expr(expr).instant());
}

/** `sections` maps each heading to lines of panels. The panels of a line share its width equally. */
export function dashboard(
  uid: string,
  title: string,
  sections: Record<string, (Stat | TimeSeries)[][]>,
): grafana.Dashboard {
  const builder = new grafana.DashboardBuilder(title)
    .uid(uid)
    .tags(["holdfast"])
    .time({ from: "now-6h", to: "now" })
    .refresh("1m")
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
    );
  let id = 0;
  for (const [heading, lines] of Object.entries(sections)) {
    builder.withRow(new grafana.RowBuilder(heading).id(++id));
    for (const line of lines) {
      if (GRID_WIDTH % line.length !== 0) {
        throw new Error(`${heading}: ${line.length} panels cannot share ${GRID_WIDTH} columns`);
      }
      for (const panel of line) {
        builder.withPanel(panel.id(++id).datasource(DATASOURCE).span(GRID_WIDTH / line.length));
      }
    }
  }
  const built = builder.build();
  // The SDK's default placement hides the links in a menu.
  built.links?.forEach((link) => delete link.placement);
  return built;
}
