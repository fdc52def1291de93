// The view "Studies": lists the studies of other clinics as they arrive.

import { post, shownFields } from "./forms.js";
import { loadWith, REACTION_MS, refreshSoon, update } from "./live.js";
import { ask, pageText, Refusal } from "./node_requests.js";

const search = document.getElementById("search");
const table = document.querySelector(".studies table");
const rows = document.getElementById("rows");
const state = document.getElementById("state");
const marks = document.getElementById("marks");
const pager = document.getElementById("pager");

/** The HTTP status for a search that the node no longer knows. */
const FORGOTTEN = 410;

search.querySelector(".filters").addEventListener("change", ({ target }) => {
  if (target.name === "period") search.since.value = search.until.value = "";
  search.ariaBusy = null; // a newer choice replaces the one that is on its way
  search.requestSubmit();
});

// ---------------------------------------------------------------- the list

const boxes = () => [...rows.querySelectorAll(".pick input")];

/** Let a study that is opened know its list. The node's rows lack that long name, as they are sent again and again. */
function addReadingList() {
  for (const link of rows.querySelectorAll("a[data-prepares], a.reading")) link.search = `search=${table.dataset.readingList}`;
}
addReadingList();

/** Update the rows. A tick stays with its study, and ends if that leaves the list. */
function showRows(html) {
  const picked = pickedStudies();
  update(rows, html);
  addReadingList();
  for (const box of boxes()) box.checked = picked.includes(box.value);
  if (pickedStudies().length < picked.length) pickedGone.hidden = false;
  updateActions();
  if (!pickedStudies().length && !selection.matches(":hover")) showSelection();
  offerListedModalities();
}

/** Move the modalities of other clinics' studies to the top of the filter. */
function offerListedModalities() {
  const [used, others] = search.modality.querySelectorAll("optgroup");
  const listed = new Set([...rows.querySelectorAll(".modality")].map((each) => each.textContent));
  const chosen = search.modality.value;
  for (const option of [...others.children].filter(({ value }) => listed.has(value))) {
    used.insertBefore(option, [...used.children].slice(1).find(({ value }) => value > option.value) ?? null);
  }
  search.modality.value = chosen;
}

function pickedStudies() {
  const picked = boxes().filter((box) => box.checked);
  return [...new Set(picked.map((box) => box.value))]; // a study with two patients has two rows
}

/** Read a response that has one JSON object in each line. */
async function* events(response) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let text = "";
  for (let part = await reader.read(); !part.done; part = await reader.read()) {
    const lines = (text + part.value).split("\n");
    text = lines.pop();
    yield* lines.map(JSON.parse);
  }
}

let shown = { seen: marks?.seen.value };

/** Show the parts of the list that have changed. The focus and the row that a user is about to click stay. */
function show(event) {
  const focused = document.activeElement.id;
  const near = rows.querySelector("tr:hover") ?? rows.querySelector("tr:focus-within");
  const uid = near?.querySelector(".pick input")?.value;
  const before = near?.getBoundingClientRect().top;
  if (event.state !== shown.state) update(state, event.state);
  if (event.pager !== shown.pager) update(pager, event.pager);
  if (event.rows !== shown.rows) showRows(event.rows);
  const after = uid && rowPlaces().get(uid);
  if (after !== undefined) scrollBy({ top: after - before, behavior: "instant" });
  if (focused) document.getElementById(focused)?.focus({ preventScroll: true });
  shown = event;
}

/** The distance of each row from the top of the window, by the UID of its study. */
function rowPlaces() {
  return new Map(boxes().map((box) => [box.value, box.closest("tr").getBoundingClientRect().top]));
}

let moved = { studies: new Set(), at: 0 };

/** Show a list that the user does not expect: mark its new rows, and note those that have moved. */
function showRefreshed(event) {
  const before = rowPlaces();
  show(event);
  for (const box of boxes()) if (!before.has(box.value)) box.closest("tr").className = "new";
  const hasMoved = ([uid, top]) => !before.has(uid) || Math.abs(top - before.get(uid)) > 1;
  moved = { studies: new Set([...rowPlaces()].filter(hasMoved).map(([uid]) => uid)), at: performance.now() };
}

// Scrolling cannot always hold a row in place: the list may be short, or the row may be gone.
rows.addEventListener("click", (event) => {
  const isByPointer = event.detail > 0;
  const uid = event.target.closest("tr")?.querySelector(".pick input")?.value;
  if (isByPointer && moved.studies.has(uid) && performance.now() - moved.at < REACTION_MS) event.preventDefault();
});

/** Post the search that the list shows, and put its new key into all addresses. Nothing else is sent again. */
async function renewKey({ headers }) {
  const fields = shownFields(search);
  if ("strangers" in table.dataset) fields.set("strangers", "on");
  const address = new URL((await post(search, search.action, fields, headers)).location, location);
  const renewed = (old) => old.replace(/\?search=.*/, address.search);
  table.dataset.more = renewed(table.dataset.more);
  for (const form of document.querySelectorAll("form[action*='?search=']")) form.action = renewed(form.action);
  history.replaceState(null, "", address);
}

/** Ask all clinics. Only the first time are their answers shown one by one. Later pages do not refresh. */
loadWith(table, async (background) => {
  const isFirstPage = "every" in table.dataset;
  const response = await ask(table.dataset.more, background).catch(async (error) => {
    if (error.status !== FORGOTTEN || !isFirstPage) throw error;
    await renewKey(background);
    return ask(table.dataset.more, background);
  });
  for await (const event of events(response)) {
    if (event.what) throw new Refusal(event);
    if ("atOnce" in table.dataset) show(event);
    else if (event.event === "found") showRefreshed(event);
  }
  delete table.dataset.atOnce;
  table.toggleAttribute("data-live", isFirstPage);
});

// ---------------------------------------------------------------- selected studies

const selection = document.querySelector(".selection");
const transfers = document.getElementById("transfers");
const actions = selection.querySelectorAll(":scope > :not(span)");
const compare = selection.querySelector("[data-images]");
const pickedGone = document.getElementById("picked-gone");
/** The transfers that wait or run, so that a double click starts none twice. */
const running = new Set();

rows.addEventListener("change", () => {
  pickedGone.hidden = true;
  if (marks && !marks.all.checked) noteSeen();
  showSelection();
});
marks?.all.addEventListener("change", noteSeen);

/** Have a mark skip the studies that arrive or change after the user's tick. */
function noteSeen() {
  marks.seen.value = shown.seen;
}

/** Disable the actions that do not apply to the ticked studies. None moves: a user may be aiming at it. */
function updateActions() {
  const picked = pickedStudies();
  if (marks && !picked.length) marks.all.checked = false;
  selection.querySelector("output").value = picked.length;
  for (const action of actions) action.inert = !picked.length;
  compare.inert = picked.length !== 2;
  const [first, second] = picked.map(encodeURIComponent);
  compare.href = `${compare.dataset.images}${first}?with=${second}&search=${table.dataset.readingList}`;
  for (const link of selection.querySelectorAll("[data-of-one]")) {
    link.inert = picked.length !== 1;
    link.href = link.dataset.ofOne + first;
  }
}

/** Show only the actions that apply to the ticked studies. */
function showSelection() {
  updateActions();
  selection.hidden = !pickedStudies().length;
  for (const action of actions) action.hidden = action.inert;
}

selection.addEventListener("mouseleave", showSelection);

selection.addEventListener("click", ({ target }) => {
  const button = target.closest("button");
  if (!button || button.form) return;
  button.closest("details")?.removeAttribute("open");
  if (button.dataset.download) download(button.dataset.download);
  else transferAll(button.dataset);
});

marks?.addEventListener("formdata", ({ formData }) => {
  for (const uid of pickedStudies()) formData.append("study", uid);
});

/** Let the browser save each study as a zip file. */
function download(address) {
  for (const uid of pickedStudies()) {
    const link = document.createElement("a");
    link.href = `${address}${encodeURIComponent(uid)}?accept=application/zip`;
    const row = document.getElementById(`pick-${uid}`).closest("tr");
    const kinds = [...row.querySelectorAll(".modality")].map((each) => each.textContent);
    const day = row.querySelector(".number").firstChild.textContent.trim();
    link.download = `${[day, ...kinds].join(" ")}.zip`; // a file's name has no patient
    link.click();
  }
}

/** Fetch or send the selected studies, one after the other. */
async function transferAll({ action, machine, what }) {
  const keyOf = (uid) => `${uid} ${machine}`;
  const waiting = pickedStudies().filter((uid) => !running.has(keyOf(uid))).map((uid) => [uid, transferLine(uid, what)]);
  for (const [uid] of waiting) running.add(keyOf(uid));
  for (const [uid, line] of waiting) {
    await transfer(action, new URLSearchParams({ study: uid, machine: machine ?? "" }), line);
    running.delete(keyOf(uid));
  }
  if (machine || !waiting.length) return;
  table.toggleAttribute("data-live", true); // more studies are here
  refreshSoon(table);
}

/** A line with the study's name, a bar and a button that stops the transfer. */
function transferLine(uid, what) {
  const line = transfers.appendChild(document.createElement("li"));
  const row = document.getElementById(`pick-${uid}`).closest("tr");
  const name = line.appendChild(document.createElement("span"));
  const study = row.querySelector(".what bdi").textContent;
  name.textContent = `${what}: ${row.querySelector(".patient").textContent}, ${study}`;
  line.bar = line.appendChild(document.createElement("progress"));
  line.words = line.appendChild(document.createElement("span"));
  line.button = line.appendChild(document.createElement("button"));
  line.button.textContent = transfers.dataset.stop;
  line.stop = new AbortController();
  line.button.addEventListener("click", () => line.stop.abort());
  return line;
}

async function transfer(action, body, line) {
  let last = {};
  try {
    for await (last of events(await ask(action, { method: "POST", body, signal: line.stop.signal }))) {
      if (last.what) throw new Refusal(last);
      if (last.total) Object.assign(line.bar, { max: last.total, value: last.done });
      line.words.textContent = last.words ?? "";
    }
  } catch (error) {
    last = { words: line.stop.signal.aborted ? transfers.dataset.stopped : error instanceof Refusal ? error.message : pageText("silent") };
  }
  line.words.textContent = last.words ?? pageText("silent");
  line.words.className = last.event === "done" ? "good" : "bad";
  line.bar.remove();
  line.button.textContent = transfers.dataset.close;
  line.button.addEventListener("click", () => line.remove());
}

addEventListener("beforeunload", (event) => {
  if (running.size) event.preventDefault();
});
