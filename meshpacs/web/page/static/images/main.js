/** The quick look: shows one or two studies, and scrolls two of them together. */

import { lines } from "./lines.js";
import { canLink, knownOffset, matchingIndex, presentOffset } from "./linking.js";
import { DicomWebSource } from "./source.js";
import { Viewer } from "./viewer.js";

const view = document.querySelector(".images");
const viewer = new Viewer(view, new DicomWebSource(view.dataset.dicomweb));
const { studies, texts } = viewer;
const uids = studies.map(({ element }) => element.dataset.study);

// ------------------------------------------------------------ what the studies consist of

/** Show a study. `onKnown` is called once its series are known; annotations may follow. */
async function load(study, uid, onKnown) {
  try {
    const response = await fetch(`${view.dataset.address}/${uid}/contents`); // begun by the head
    if (!response.ok) {
      const { what, mend } = await response.json().catch(() => ({}));
      throw new Error(what ? `${what} ${mend}` : `${texts.failed} (HTTP ${response.status})`);
    }
    for await (const line of lines(response.body)) {
      const event = JSON.parse(line);
      if (event.event === "error") throw new Error(`${event.what} ${event.mend}`);
      if (event.event === "contents") study.update({ ...event, uid });
      else if (event.event === "marks") study.picture.setAnnotations(event);
      else {
        showMissing(study, event);
        onKnown();
      }
    }
  } catch (error) {
    study.showState(error.message);
  } finally {
    onKnown();
  }
}

/** Say which clinics may have more of a study, or that it is lost. */
function showMissing(study, { missing, lost, limited }) {
  const clinics = missing.join(", ");
  if (!study.contents) {
    const elsewhere = texts.maybe_elsewhere.replace("{clinics}", clinics);
    const absent = limited ? texts.not_named : clinics ? elsewhere : texts.nowhere;
    study.showState(lost ? texts.lost : absent);
  }
  if (clinics && (study.contents || limited)) {
    const note = document.createElement("p");
    note.textContent = texts.maybe_more.replace("{clinics}", clinics);
    study.list.append(note);
  }
}

// ------------------------------------------------------------ two studies

let offset = null; // millimetres from the first picture to the second one, if they are linked
let isFollowing = false;

const pictures = () => studies.map(({ picture }) => picture);

function link() {
  const [one, other] = pictures();
  offset = other ? knownOffset(one, other) : null;
}

/** Show the same place in the other picture. */
function follow(moved) {
  const [one, two] = pictures();
  if (isFollowing || offset === null || !canLink(one, two)) return;
  const other = moved === one ? two : one;
  isFollowing = true;
  other.go(matchingIndex(moved, other, offset, moved === one));
  isFollowing = false;
}

function showLink() {
  const [one, other] = pictures();
  const tool = viewer.tool("link");
  tool.hidden = !other;
  tool.disabled = !other || !canLink(one, other);
  tool.setAttribute("aria-pressed", offset !== null);
}

viewer.tool("link").addEventListener("click", () => {
  offset = offset === null ? presentOffset(...pictures()) : null;
  viewer.showTools();
});

// ------------------------------------------------------------ views about the shown image

for (const button of view.querySelectorAll("[data-opens]")) {
  button.addEventListener("click", () => {
    const { instance, number } = viewer.active.frame;
    const address = new URL(button.dataset.opens, location);
    const shown = { study: instance.study, image: instance.uid, frame: number };
    for (const entry of Object.entries(shown)) address.searchParams.set(...entry);
    location.assign(address);
  });
}

// ------------------------------------------------------------ start

viewer.onMoved = follow;
viewer.noteExport = (study, use) =>
  fetch(`${view.dataset.address}/${study}/picture/${use}`, {
    method: "POST",
    headers: { Accept: "application/json" },
  });
viewer.onChosen = link;
viewer.onTools = showLink;
viewer.showTools();
await Promise.all(
  studies.map((study, i) => new Promise((resolve) => load(study, uids[i], resolve))),
);
link();
viewer.showTools();
if (!viewer.active.stack.length) viewer.prepareMore(); // a report, for example
