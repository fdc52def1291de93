/** The viewer on the page: loads a study and its priors from the node, and what arrives later. */

import { opened, source } from "./first_image.js";
import { lines } from "./lines.js";
import { request } from "./source.js";
import { Viewer } from "./viewer.js";

const view = document.querySelector(".images");
export const viewer = new Viewer(view, source);
const { texts } = viewer;

export const firstPicture = new Promise((resolve) => (viewer.onFirstPicture = resolve));

const JSON_TYPE = "application/json";
const BACKGROUND = { "X-Background": "1" }; // it does not prolong the session
const addressOf = (study, path) => `${view.dataset.address}/${study.uid}/${path}`;

/** Show what a study consists of, and then its presentation states. */
async function load(study, response, isAgain = false) {
  if (!response.ok) {
    const { what, mend } = await response.json().catch(() => ({}));
    throw new Error(what ? `${what} ${mend}` : `${texts.failed} (HTTP ${response.status})`);
  }
  let newest = null;
  for await (const line of lines(response.body)) {
    const event = JSON.parse(line);
    if (event.event === "error") throw new Error(`${event.what} ${event.mend}`);
    if (event.event === "marks") study.setStates(event);
    else if (event.event === "contents" && isAgain) newest = event; // the first answers may lack images
    else if (event.event === "contents") study.update(event);
    else {
      // Images stay listed while their clinic is silent.
      if (newest && !(event.missing.length && newest.count < study.contents?.count)) {
        source.renew();
        study.update(newest);
      }
      showMissing(study, event);
    }
  }
}

async function loadAgain(study) {
  await load(study, await fetch(addressOf(study, "contents?later"), { headers: BACKGROUND }), true);
}

/** Say which clinics may have more of a study, or that it is lost. */
function showMissing(study, { missing, lost, limited }) {
  const clinics = missing.join(", ");
  if (!study.contents) {
    const elsewhere = texts.maybe_elsewhere.replace("{clinics}", clinics);
    const absent = limited ? texts.not_named : clinics ? elsewhere : texts.nowhere;
    study.fail(lost ? texts.lost : absent);
  }
  study.note(clinics && (study.contents || limited) ? texts.maybe_more.replace("{clinics}", clinics) : "");
}

/** Load a study, and keep it up to date. The page's head has begun the request for those that it names. */
export async function follow(study, query = "") {
  await (study === viewer.studies[0] ? opened : fetch(addressOf(study, `contents${query}`)))
    .then((response) => load(study, response))
    .catch((error) => study.fail(error.message));
  if (!("grows" in view.dataset)) return;
  const count = async () => (await (await request(fetch, addressOf(study, "count"), JSON_TYPE, null, BACKGROUND)).json()).count;
  await firstPicture;
  const { watch } = await import("./late_images.js");
  watch(study, count, () => loadAgain(study), () => viewer.studies.includes(study));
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
for (const study of viewer.studies) follow(study);

// The report's code is loaded on demand, so that it never delays the first image.
const reportButton = view.querySelector("#report-toggle");
let reportPanel = null;
reportButton?.addEventListener("click", async () => {
  const { ReportPanel } = await import("./report_panel.js");
  (reportPanel ??= new ReportPanel(viewer)).toggle();
});
reportButton?.removeAttribute("disabled");
if (location.hash === "#report") firstPicture.then(() => reportPanel || reportButton?.click());
