// Says what Grafana's panels show. Standard input has a list of {panel, answers}, with Prometheus' answer to each of the
// panel's queries. Standard output gets one result for each.
//
// The transformations, reducers, units and value mappings are Grafana's own, from @grafana/data. That package lacks the
// data source and the panels' drawing code, so `framesOf` and the checks in `trend` stand in for those.
"use strict";

const grafana = require("@grafana/data");
const { lastValueFrom } = require("rxjs");

// The package reads a flag and a language from these. Set earlier, they would make its imports expect a browser.
globalThis.window = globalThis;
globalThis.navigator ??= { language: "en-US", languages: ["en-US"] };
const theme = grafana.createTheme();
const transformers = new Map(Object.values(grafana.standardTransformers).map((found) => [found.id, found]));
grafana.standardTransformersRegistry.setInit(() =>
  [...transformers.values()].map((found) => ({ id: found.id, name: found.name, transformation: async () => found })),
);

function framesOf(target, series, isAlone) {
  const { refId } = target;
  const points = (entry) => entry.values ?? [entry.value];
  const time = (values) => ({ name: "Time", type: "time", values: values.map(([at]) => at * 1000) });
  const numbers = (values) => values.map(([, value]) => Number(value.replace("Inf", "Infinity")));
  if (target.format !== "table") {
    return series.map((entry) => {
      const legend = target.legendFormat?.replace(/{{(\w+)}}/g, (_, label) => entry.metric[label] ?? "");
      const config = { displayNameFromDS: legend };
      const value = { name: "Value", type: "number", labels: entry.metric, config, values: numbers(points(entry)) };
      return grafana.createDataFrame({ refId, fields: [time(points(entry)), value] });
    });
  }
  if (!series.length) return [];
  const labels = [...new Set(series.flatMap((entry) => Object.keys(entry.metric)))].sort();
  const values = series.map((entry) => entry.value);
  const fields = [
    time(values),
    ...labels.map((name) => ({ name, type: "string", values: series.map((entry) => entry.metric[name] ?? "") })),
    { name: isAlone ? "Value" : `Value #${refId}`, type: "number", values: numbers(values) },
  ];
  return [grafana.createDataFrame({ refId, fields })];
}

// Returns [name, text] for each large number. A value is named only if its query has a legend.
function stat(panel, frames) {
  for (const field of frames.flatMap((frame) => frame.fields)) {
    field.config = { ...panel.fieldConfig.defaults, ...field.config };
  }
  const { fieldConfig, options } = panel;
  const given = { data: frames, fieldConfig, reduceOptions: options.reduceOptions, theme, replaceVariables: String };
  return grafana.getFieldDisplayValues(given).map(({ display, field }) => {
    const name = field.displayNameFromDS ?? "";
    return options.textMode === "name" && name ? ["", name] : [name, grafana.formattedValueToString(display)];
  });
}

// Returns the [x, y] points of each line, or the message that is shown in their place.
function trend(panel, frames) {
  const name = panel.options.xField;
  if (frames.length > 1) return "more than one frame";
  const x = frames[0]?.fields.find((field) => field.name === name);
  if (!x) return `Unable to find field: ${name}`;
  if (!grafana.isLikelyAscendingVector(x.values)) return "not ascending";
  const lines = frames[0].fields.filter((field) => field !== x && field.type === "number");
  if (!lines.length) return frames[0].length ? "no line" : panel.fieldConfig.defaults.noValue;
  const points = (line) => line.values.map((y, row) => [x.values[row], y]).filter(([, y]) => y !== null);
  return Object.fromEntries(lines.map((line) => [line.name, points(line)]));
}

// Returns each row by its headings, without its empty cells.
function table(_, frames) {
  return frames.flatMap((frame) =>
    Array.from({ length: frame.length }, (_, row) => {
      const cells = frame.fields.map((field) => [grafana.getFieldDisplayName(field, frame), field.values[row]]);
      return Object.fromEntries(cells.filter(([, value]) => value != null));
    }),
  );
}

// Returns the last value of each line.
function timeseries(_, frames) {
  const last = (field) => String(grafana.reduceField({ field, reducers: ["lastNotNull"] }).lastNotNull);
  return Object.fromEntries(frames.map(({ fields: [, field] }) => [field.config.displayNameFromDS, last(field)]));
}

async function shown({ panel, answers }) {
  const steps = panel.transformations ?? [];
  const unknown = steps.find((step) => !transformers.has(step.id)); // Grafana would skip it in silence
  if (unknown) throw new Error(`${panel.title}: Grafana has no transformation ${unknown.id}`);
  const frames = panel.targets.flatMap((target, place) => framesOf(target, answers[place], answers.length === 1));
  const transformed = await lastValueFrom(grafana.transformDataFrame(steps, frames));
  return { stat, trend, table, timeseries }[panel.type](panel, transformed);
}

const asked = JSON.parse(require("node:fs").readFileSync(0, "utf8"));
Promise.all(asked.map(shown)).then((results) => console.log(JSON.stringify(results)));
