// The patient's timeline above an opened study. It opens priors in the viewer's panes.

import { firstPicture, follow, viewer } from "./images/main.js";
import { offer } from "./images/placing.js";
import { loadWith, refreshSoon } from "./live.js";
import { ask, pageText, Refusal } from "./node_requests.js";
import { fold } from "./timeline_folding.js";

const YIELD_MS = 1000;
const RETRY_S = 10;

const timeline = document.querySelector(".timeline");
const priors = () => viewer.studies.slice(1);
const query = () => String(new URLSearchParams(priors().map(({ uid }) => ["with", uid])));
const readingList = String(new URLSearchParams([...new URLSearchParams(location.search)].filter(([name]) => name === "search")));
const showChecking = () => timeline.replaceChildren(document.querySelector("#checking").content.cloneNode(true));
const loadInBackground = () => refreshSoon(timeline);
let loads = 0;

/** Fill the timeline. If the node does not answer, this throws, so that `live.js` says so and tries again. */
async function load(focused, options) {
  const turn = ++loads;
  try {
    const text = await (await ask(`${timeline.dataset.live}?${query()}`, options)).text();
    if (turn !== loads) return;
    timeline.dataset.every = "Infinity";
    timeline.innerHTML = text;
    viewer.setSamePatient(timeline.querySelector("[data-same]").dataset.same.split(" "));
  } catch (error) {
    if (turn !== loads) return;
    showChecking();
    // Two studies are of two people unless the node says that they are not.
    viewer.setSamePatient([]);
    timeline.querySelector("[role=alert]").toggleAttribute("hidden", !priors().length);
    timeline.querySelector("[role=status]").textContent = error instanceof Refusal ? error.message : pageText("silent");
    timeline.dataset.every = error instanceof Refusal ? "Infinity" : RETRY_S;
    if (!(error instanceof Refusal)) throw error;
    return;
  }
  for (const card of timeline.querySelectorAll("[data-uid]")) {
    offer(card, (pane) => change(card, () => open(card.dataset.uid, pane)));
    card.addEventListener("click", (event) => {
      if (event.ctrlKey || event.metaKey || event.shiftKey) return; // a new tab or window
      event.preventDefault();
      change(card, () => toggle(card.dataset.uid));
    });
    if (card.dataset.uid === focused && document.activeElement === document.body) card.focus();
  }
  fold(timeline);
}

/** Show a study in a pane. A prior that no pane shows any more is closed. */
function open(uid, pane) {
  const isNew = !viewer.studies.some((study) => study.uid === uid);
  const study = viewer.addStudy(uid, pane);
  if (isNew) follow(study, "?later");
  for (const prior of priors()) if (!viewer.pictures.some((picture) => picture.study === prior)) viewer.removeStudy(prior);
  if (priors().length > 3) viewer.removeStudy(priors()[0]);
}

/** Close a prior, or all with the opened study. Another one takes the place of a prior, or a pane beside the active one. */
function toggle(uid) {
  const { studies, pictures, active } = viewer;
  const shown = studies.find((study) => study.uid === uid);
  if (shown) return (shown === studies[0] ? priors() : [shown]).forEach((prior) => viewer.removeStudy(prior));
  const free = [pictures.findIndex(({ study }) => !study), pictures.findIndex(({ study }) => study !== studies[0])];
  open(uid, free.find((pane) => pane >= 0) ?? pictures.indexOf(active) ^ 1);
}

/** Open or close priors, and ask the node again whether they are of one patient. */
function change(card, work) {
  const before = query();
  work();
  if (!viewer.pictures.some(({ study }) => study)) open(viewer.studies[0].uid, 0);
  if (query() === before) return;
  const address = new URL(location);
  address.search = [query(), readingList].filter(Boolean).join("&");
  history.replaceState(null, "", address);
  const full = document.querySelector("[data-part=full_viewer]");
  if (full) full.search = `StudyInstanceUIDs=${viewer.studies.map(({ uid }) => uid)}`;
  timeline.classList.remove("unfolded");
  showChecking();
  load(card.dataset.uid).catch(loadInBackground);
}

// A decision about a possible prior loads the page again. It keeps its reading list, and by the hash its report panel.
timeline.addEventListener("submit", ({ target: form }) => {
  form.action = new URL(`?${readingList}${location.hash}`, form.action);
});

// Folding may change the height, which an observer must not do in its own frame.
new ResizeObserver(() => requestAnimationFrame(() => fold(timeline))).observe(timeline);

// The search asks other clinics, so it is repeated after a change, and not at intervals.
loadWith(timeline, (background) => load(document.activeElement?.dataset.uid, background));
for (const name of ["revision-changed", "series-changed"]) viewer.view.addEventListener(name, loadInBackground);
viewer.view.addEventListener("study-changed", () => {
  loads += 1; // a running request is about the study as it was
  viewer.setSamePatient([]);
  showChecking();
  loadInBackground();
});

// The search yields to the first image, unless it must say whether priors are of this patient.
if (!priors().length) await Promise.race([firstPicture, new Promise((resolve) => setTimeout(resolve, YIELD_MS))]);
load().catch(loadInBackground);
