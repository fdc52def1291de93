/**
 * Shows what is no stack of images: reports, ECG and PDF; other objects by their name.
 *
 * A report begins with its state, and a key object note has a button for each image. A video that the
 * browser cannot play can be downloaded by staff.
 */

import { inlineBytes, items, meaning, referencesIn, text, values } from "./attributes.js";
import { ecg } from "./ecg.js";
import { isolate } from "./labels.js";
import { loadStyle, parseReport, showKeyImages } from "./report.js";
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
  const state = await reportState(frame, metadata, context);
  const warnings = context.reports.find(({ uid }) => uid === frame.instance.uid)?.warnings ?? [];
  const [lines, isFinal] = [[...warnings, ...state.lines], state.isFinal && !warnings.length];
  const parts = lines.map((line, i) => element(i ? "span" : "strong", line));
  return lines.length ? [element("p", parts, `report-state ${isFinal ? "final" : ""}`)] : [];
}

/** A report as the node has rendered it, with its later addenda; null if it has not. */
async function renderedReport({ instance, person }, { reports, study, texts }) {
  const at = reports.findIndex(({ uid, html }) => html && uid === instance.uid);
  if (at < 0) return null;
  const isOfOther = ({ uid }) => study.find(uid) && JSON.stringify(study.find(uid).series.frames[0].person) !== JSON.stringify(person);
  const addenda = reports.slice(at + 1).filter((each) => each.is_addendum && !isOfOther(each));
  const nodesOf = ({ html }) => (html ? parseReport(html) : element("p", texts.report_addended, "notice"));
  await loadStyle();
  return element("div", [reports[at], ...addenda].flatMap(nodesOf), "report");
}

/** The content tree of a document: one of another program, or of a collection. */
async function contentTree(frame, context) {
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

const report = async (frame, context) => (await renderedReport(frame, context)) ?? contentTree(frame, context);

const LOADERS = { report, pdf, ecg: ({ instance }, { source, texts }) => ecg(instance, source, texts) };

/** Show the documents of a series in an element. `showImage` is called with a UID, a frame's number and a key image's view. */
export async function showDocuments(place, series, { frames, texts, loadReports, showImage }) {
  for (const { href } of place.querySelectorAll("a[href^='blob:']")) URL.revokeObjectURL(href);
  const shown = element("div");
  place.replaceChildren(shown);
  if (series.kind === "other") {
    shown.append(element("p", [element("b", series.title)]), element("p", texts.not_shown));
    return;
  }
  const { study } = series;
  const unchecked = () => series.instances.map(({ uid }) => ({ uid, warnings: [texts.report_unchecked] }));
  const rendered = ["SR", "DOC"].includes(series.modality) ? loadReports(study).catch(unchecked) : [];
  for (const frame of series.frames) {
    const loading = element("p", texts.loading);
    shown.append(loading);
    await LOADERS[series.kind](frame, { study, source: frames.source, reports: await rendered, texts, showImage }).then(
      (document) => loading.replaceWith(document),
      (error) => (loading.textContent = error.message),
    );
  }
  await showKeyImages(shown, study.uid, frames, showImage);
}
