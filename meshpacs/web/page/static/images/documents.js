/** Shows what is no stack of images: reports, ECG and PDF; other objects by their name. */

import { inlineBytes, items, meaning, referencesIn, text, values } from "./attributes.js";
import { ecg } from "./ecg.js";
import { isolate } from "./labels.js";
import { reportState } from "./report_state.js";

function element(name, content, className = "") {
  const created = document.createElement(name);
  if (className) created.className = className;
  if (typeof content === "string") created.textContent = content;
  else if (content) created.append(...content);
  return created;
}

/** The value of one entry of a report as text (PS3.3 C.17.3); empty if it only has others below. */
function reportValue(item) {
  const type = text(item, "0040A040");
  if (type === "CODE") return items(item, "0040A168").map(meaning).join(", ");
  if (type === "NUM") {
    const measured = items(item, "0040A300")[0];
    const unit = measured && items(measured, "004008EA")[0];
    const number = values(measured, "0040A30A").join(", ");
    const code = unit ? text(unit, "00080100") : "";
    return [number, code === "1" ? "" : code].join(" ").trim();
  }
  const tags = {
    TEXT: "0040A160",
    DATE: "0040A121",
    TIME: "0040A122",
    DATETIME: "0040A120",
    PNAME: "0040A123",
    UIDREF: "0040A124",
  };
  if (item[tags[type]]?.BulkDataURI) return "[…]"; // more than a megabyte
  return tags[type] ? text(item, tags[type]).replaceAll("^", " ") : "";
}

/** A button for each image that an entry names. */
function imageButtons(entry, { study, texts, showImage }) {
  return referencesIn(entry).flatMap(({ uid, frames }) =>
    (frames.length ? frames : [undefined]).map((number) => {
      const { series, index } = study.find(uid, number) ?? {};
      if (series?.kind !== "image") return element("span", texts.image_elsewhere);
      const place = texts.image_of.replace("{n}", index + 1).replace("{total}", series.frames.length);
      const button = element("button", [series.modality, isolate(series.title), series.part, place].filter(Boolean).join(" · "));
      button.addEventListener("click", () => showImage(uid, number));
      return button;
    }),
  );
}

/** A report and all that is below an entry, as nested lists. */
function reportList(item, context) {
  const entries = items(item, "0040A730").map((child) => {
    const name = items(child, "0040A043")[0];
    const below = reportList(child, context);
    const images = imageButtons(child, context);
    const value = reportValue(child);
    const isHeading = text(child, "0040A040") === "CONTAINER";
    const parts = [];
    if (name) parts.push(element(isHeading ? "h3" : "b", meaning(name)), " ");
    if (value) parts.push(element("span", value));
    parts.push(...images);
    return value || below || images.length ? element("li", below ? [...parts, below] : parts) : null;
  });
  const shown = entries.filter(Boolean);
  return shown.length ? element("ul", shown) : null;
}

/** The state of a document above its contents. */
async function stateOf(frame, metadata, context) {
  const { lines, isFinal } = await reportState(frame, metadata, context);
  const parts = lines.map((line, i) => element(i ? "span" : "strong", line));
  return lines.length ? [element("p", parts, `report-state ${isFinal ? "final" : ""}`)] : [];
}

async function report(frame, context) {
  const metadata = await context.source.metadata(frame.instance);
  const title = element("h2", meaning(items(metadata, "0040A043")[0]) || context.texts.kind_report);
  const article = element("article", [...(await stateOf(frame, metadata, context)), title], "report");
  const content = reportList(metadata, context);
  if (content) article.append(content);
  if (metadata["0040A730"]?.BulkDataURI) article.append(element("p", context.texts.not_shown));
  return article;
}

async function pdf(frame, context) {
  const { source, texts } = context;
  const metadata = await source.metadata(frame.instance);
  // The metadata contains a short document, and then it has no address.
  const data = inlineBytes(metadata["00420011"]) ?? (await source.value(frame.instance, "00420011"));
  const address = URL.createObjectURL(new Blob([data], { type: "application/pdf" }));
  const link = element("a", texts.open_pdf, "button");
  link.href = address;
  link.target = "_blank";
  const shown = Object.assign(element("iframe"), { src: address, title: texts.kind_pdf });
  return element("div", [element("div", [...(await stateOf(frame, metadata, context)), link]), shown], "pdf");
}

const LOADERS = { report, pdf, ecg: ({ instance }, { source, texts }) => ecg(instance, source, texts) };

/** Show the documents of a series in an element. `showImage` is called with a UID and a frame's number. */
export async function showDocuments(place, series, { source, texts, showImage }) {
  for (const { href } of place.querySelectorAll("a[href^='blob:']")) URL.revokeObjectURL(href);
  const shown = element("div");
  place.replaceChildren(shown);
  if (series.kind === "other") {
    shown.append(element("p", [element("b", series.title)]), element("p", texts.not_shown));
    return;
  }
  for (const frame of series.frames) {
    const loading = element("p", texts.loading);
    shown.append(loading);
    await LOADERS[series.kind](frame, { study: series.study, source, texts, showImage }).then(
      (document) => loading.replaceWith(document),
      (error) => (loading.textContent = error.message),
    );
  }
}
