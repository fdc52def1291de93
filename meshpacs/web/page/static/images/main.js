/** The viewer on the page: loads a study and its priors from the node, and follows their changes. */

import { loadWith } from "../live.js";
import { ask, Refusal } from "../node_requests.js";
import { opened, source } from "./first_image.js";
import { patientOf, patientsIn, sum } from "./labels.js";
import { lines } from "./lines.js";
import { request } from "./source.js";
import { Viewer } from "./viewer.js";

const view = document.querySelector(".images");
export const viewer = new Viewer(view, source);
const { texts } = viewer;

// "Sync scroll" outlasts a reload.
const [linkedPath, links] = JSON.parse(sessionStorage.getItem("sync-scroll")) ?? [];
if (linkedPath === location.pathname) viewer.links.chosen = links;
addEventListener("pagehide", () => sessionStorage.setItem("sync-scroll", JSON.stringify([location.pathname, viewer.links.chosen])));

export const firstPicture = new Promise((resolve) => (viewer.onFirstPicture = resolve));

const JSON_TYPE = "application/json";
const BACKGROUND = { "X-Background": "1" }; // it does not prolong the session
const addressOf = (study, path) => `${view.dataset.address}/${study.uid}/${path}`;

const measurementList = firstPicture.then(async () => new (await import("./measurement_list.js")).MeasurementList(viewer));

/** Show what a study consists of, and then its presentation states. */
async function load(study, response, { isAgain = false, isWithdrawn = false } = {}) {
  if (!response.ok) {
    const { what, mend } = await response.json().catch(() => ({}));
    throw new Refusal(what ? { what, mend } : { what: texts.failed, mend: `(HTTP ${response.status})` });
  }
  let newest = null;
  for await (const line of lines(response.body)) {
    const event = JSON.parse(line);
    if (event.event === "error") throw new Refusal(event);
    if (event.owners) study.setOwners(event.owners);
    if (event.event === "owners") continue;
    if (event.event === "marks") study.setStates(event);
    else if (event.event === "contents" && isAgain) newest = event; // the first answers may lack images
    else if (event.event === "contents") study.update(event);
    else {
      const before = study.contents;
      const isCorrected = newest && before && patientOf(newest) !== patientOf(before);
      // Images stay listed while their clinic is silent.
      if (newest && (isCorrected || isWithdrawn || !(event.missing.length && newest.count < before?.count))) {
        source.renew();
        study.update(newest, true);
      }
      if (isCorrected) announce(texts.corrected.replace("{patient}", () => patientsIn(newest)), patientOf(before));
      showMissing(study, event);
      showUnread(study, event);
    }
  }
}

async function loadAgain(study, isWithdrawn = false) {
  const response = await fetch(addressOf(study, "contents?later"), { headers: BACKGROUND });
  const stateOf = ({ contents }) => String([contents?.series.length, Boolean(contents?.late)]);
  const before = stateOf(study);
  await load(study, response, { isAgain: true, isWithdrawn });
  if (stateOf(study) !== before) view.dispatchEvent(new Event("series-changed"));
}

/** Say that a study has changed, and have the other parts of the page ask the node again. `detail`: its former patient. */
function announce(text, detail) {
  for (const dialog of view.querySelectorAll("dialog[open]")) dialog.close();
  Object.assign(view.querySelector("[data-part=problem]"), { hidden: !text, textContent: text });
  view.dispatchEvent(new CustomEvent("study-changed", { detail }));
}

/** Bring a study up to date with the node's answer `now`; `known` is the previous one. */
async function update(study, now, known) {
  if (now.count) {
    const isReplaced = now.versions !== (known.versions ?? now.versions) || (now.differing && !known.differing);
    const hasChanged = now.count !== known.count || now.patient !== known.patient || isReplaced;
    if (now.waiting !== study.waiting) view.dispatchEvent(new Event("series-changed")); // the report's warning follows
    if (hasChanged) await loadAgain(study, now.withdrawn);
    return hasChanged;
  }
  const isOutOfReach = ({ here, clinics }) => !here && clinics.every((name) => now.missing.includes(name));
  if (!study.contents || (!now.withdrawn && study.contents.series.every(isOutOfReach))) return false;
  study.withdraw(texts.withdrawn);
  showUnread(study, {});
  announce("");
  return true;
}

/** Say which clinics may have more of a study, or why none shows it. */
function showMissing(study, { missing, lost, limited, erased, restricted, blocked_by: blocking }) {
  const clinics = missing.join(", ");
  if (!study.contents) {
    const elsewhere = texts.maybe_elsewhere.replace("{clinics}", clinics);
    const absent = [clinics && elsewhere, limited && texts.not_named].filter(Boolean).join(" ") || texts.nowhere;
    const blocked = blocking && texts.blocked.replace("{clinics}", () => blocking.join(", "));
    study.fail(erased ? texts.erased : restricted ? texts.restricted : (blocked ?? (lost ? texts.lost : absent)));
  }
  study.note(clinics && study.contents ? texts.maybe_more.replace("{clinics}", clinics) : "");
}

/** Say which images of the opened study a report would not cover, or does not. */
function showUnread(study, { awaited = 0, waiting = study.waiting } = study) {
  Object.assign(study, { awaited, waiting });
  if (study !== viewer.studies[0]) return;
  showWaiting(study);
  const late = sum(Object.values(study.contents?.late ?? {}));
  const counts = study.contents ? { late, arrived: late ? 0 : sum(study.arrived.values()), awaited } : {};
  const text = Object.entries(counts).flatMap(([name, n]) => (n ? [texts[name].replace("{n}", n)] : [])).join(" ");
  const notice = view.querySelector("[data-part=unread]");
  if (notice && notice.textContent !== text) Object.assign(notice, { hidden: !text, textContent: text });
}

/** Say that other versions wait for staff. Only their owner's "To do" has them. */
function showWaiting({ contents, waiting, owners }) {
  const notice = view.querySelector("[data-part=waiting]");
  if (!notice) return;
  const [words, link] = notice.children;
  const elsewhere = owners && !owners.is_ours ? ` ${texts.waiting_at.replace("{clinics}", () => owners.names.join(", "))}` : "";
  const text = texts.waiting.replace("{n}", waiting) + elsewhere;
  if (words.textContent !== text) words.textContent = text;
  notice.hidden = !contents || !waiting;
  if (link) link.hidden = !owners?.is_ours;
}

/** Load a study, and keep it up to date. The page's head has begun the request for those that it names. */
export async function follow(study, query = "") {
  await (study === viewer.studies[0] ? opened : fetch(addressOf(study, `contents${query}`)))
    .then((response) => load(study, response))
    .catch((error) => study.fail(error.message));
  if (!("revision" in view.dataset)) return;
  let known = { count: study.contents?.count ?? 0, patient: patientOf(study.contents), versions: study.contents?.versions };
  const check = async (background) => {
    const now = await (await ask(addressOf(study, "count"), background)).json();
    const hasChanged = await update(study, now, known);
    known = now;
    showUnread(study, now);
    if (study === viewer.studies[0] && view.dataset.revision !== String(now.revision)) {
      view.dataset.revision = now.revision;
      view.dispatchEvent(new Event("revision-changed"));
    }
    return hasChanged;
  };
  await firstPicture;
  measurementList.then((list) => list.follow(study));
  const { nextPauseS, QUICK_S } = await import("./study_watch.js");
  const part = view.appendChild(Object.assign(document.createElement("span"), { hidden: true }));
  Object.assign(part.dataset, { live: "", every: QUICK_S });
  loadWith(part, async (background) => {
    if (!viewer.studies.includes(study)) return part.remove();
    let hasChanged = false;
    try {
      hasChanged = await check(background);
    } finally {
      part.dataset.every = nextPauseS(part.dataset.every, hasChanged);
    }
  });
}

for (const button of view.querySelectorAll("[data-opens]")) {
  button.addEventListener("click", () => {
    const { instance, number } = viewer.active.frame;
    const address = new URL(button.dataset.opens, location);
    const shown = { study: instance.study, image: instance.uid, frame: number };
    for (const entry of Object.entries(shown)) address.searchParams.set(...entry);
    location.assign(address);
  });
}

const post = (body) => (address, options) => fetch(address, { ...options, method: "POST", body });

viewer.noteExport = (uid, use) => post()(addressOf({ uid }, `picture/${use}`), { headers: { Accept: JSON_TYPE } });
viewer.saveMarks = async (study, marks) => {
  await request(post(JSON.stringify(marks)), addressOf(study, "marks"), JSON_TYPE);
  await loadAgain(study).catch(() => {}); // they are saved, and the next count finds them
};
viewer.removeSeries = async (study, series, question) => {
  const remove = (query) => request(post(), addressOf(study, `series/${series}/remove${query}`), JSON_TYPE);
  await remove("?check");
  if (!confirm(question)) return "";
  const { waiting } = await (await remove("")).json();
  if (waiting) return texts.removal_waits;
  study.setStates();
  if (study.contents.series.every(({ uid }) => uid === series) && study.contents.count === 1) study.withdraw(texts.erased);
  else await loadAgain(study, true).catch(() => {}); // it is erased, and the next count finds that
  return texts.removed;
};
view.addEventListener("reading-changed", () => showUnread(viewer.studies[0]));
for (const study of viewer.studies) follow(study);

// The report's code is loaded on demand, so that it never delays the first image.
const reportButton = view.querySelector("#report-toggle");
if (reportButton) viewer.loadReports = async (study) => (await (await request(fetch, addressOf(study, "reports"), JSON_TYPE)).json()).reports;
let reportPanel = null;
reportButton?.addEventListener("click", async () => {
  const { ReportPanel } = await import("./report_panel.js");
  const hash = reportButton.ariaPressed === "true" ? "" : "#report"; // so that a reload leaves the panel as it is
  history.replaceState(null, "", location.pathname + location.search + hash);
  (reportPanel ??= new ReportPanel(viewer, () => loadAgain(viewer.studies[0]), measurementList)).toggle();
});
reportButton?.removeAttribute("disabled");
if (location.hash === "#report") firstPicture.then(() => reportPanel || reportButton?.click());
