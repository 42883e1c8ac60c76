// The generated files and their contents.

import billing from "./billing.js";
import cluster from "./cluster.js";
import overview from "./overview.js";

export const dashboards = Object.entries({ overview, cluster, billing }).map(([name, dashboard]) => ({
  path: `../holdfast/dashboards/${name}.json`,
  dashboard,
  json: `${JSON.stringify(dashboard, null, 2)}\n`,
}));
