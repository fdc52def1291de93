// The view "Studies": lists the studies of other clinics as they arrive.

const search = document.getElementById("search");
const table = document.querySelector(".studies table");
const rows = document.getElementById("rows");
const state = document.getElementById("state");
const marks = document.getElementById("marks");
const pager = document.getElementById("pager");

/** Selected text keeps the list from refreshing for this long at most. */
const LONGEST_PAUSE_S = 30;

/** A click this soon after a row has moved was aimed at the row that was there before. */
const REACTION_MS = 700;

search.querySelector(".filters").addEventListener("change", ({ target }) => {
  if (target.name === "period") search.since.value = search.until.value = "";
  search.requestSubmit();
});

// ---------------------------------------------------------------- the list

const boxes = () => [...rows.querySelectorAll(".pick input")];

/** Replace the rows. A tick stays with its study, and ends if that leaves the list. */
function showRows(html) {
  const picked = pickedStudies();
  rows.innerHTML = html;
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
  if (text) yield JSON.parse(text); // a refusal
}

let shown = { seen: marks?.seen.value };

/** Show the parts of the list that have changed. The focus and the row that a user is about to click stay. */
function show(event) {
  const focused = document.activeElement.id;
  const near = rows.querySelector("tr:hover") ?? rows.querySelector("tr:focus-within");
  const uid = near?.querySelector(".pick input")?.value;
  const before = near?.getBoundingClientRect().top;
  if (event.state !== shown.state) state.innerHTML = event.state;
  if (event.pager !== shown.pager) pager.innerHTML = event.pager;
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

/** Ask all clinics. In the background only the final list is shown, and the session may end. */
async function listOthers(inBackground = false) {
  const headers = { Accept: "application/json", ...(inBackground && { "X-Background": "1" }) };
  const response = await fetch(table.dataset.more, { headers });
  for await (const event of events(response)) {
    if (event.what) throw new Error(`${event.what} ${event.mend}`);
    if (!inBackground) show(event);
    else if (event.event === "found") showRefreshed(event);
  }
}

function showError(error) {
  state.textContent = error.message;
  shown.state = null;
}

let pausedS = 0;

/** Keep the first page up to date. New rows would undo a selection of text, so that delays them. */
async function refresh() {
  const intervalS = Number(table.dataset.refreshS);
  const text = getSelection();
  pausedS += intervalS;
  const canWait = !text.isCollapsed && text.containsNode(rows, true) && pausedS + intervalS <= LONGEST_PAUSE_S;
  if (!document.hidden && !canWait) {
    pausedS = 0;
    await listOthers(true).catch(showError);
  }
  refreshLater();
}

function refreshLater() {
  if (table.dataset.refreshS) setTimeout(refresh, table.dataset.refreshS * 1000);
}

if ("complete" in table.dataset) refreshLater();
else listOthers().catch(showError).then(refreshLater);

// ---------------------------------------------------------------- selected studies

const selection = document.querySelector(".selection");
const transfers = document.getElementById("transfers");
const actions = selection.querySelectorAll(":scope > :not(span)");
const compare = selection.querySelector("[data-images]");
const pickedGone = document.getElementById("picked-gone");
let running = 0;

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
  compare.href = `${compare.dataset.images}${first}?with=${second}`;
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
  const waiting = pickedStudies().map((uid) => [uid, transferLine(uid, what)]);
  running += 1;
  for (const [uid, line] of waiting) {
    await transfer(action, new URLSearchParams({ study: uid, machine: machine ?? "" }), line);
  }
  running -= 1;
  if (!machine) listOthers(true).catch(showError); // more studies are here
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
  const headers = { Accept: "application/json" };
  let last = {};
  try {
    const options = { method: "POST", body, headers, signal: line.stop.signal };
    for await (last of events(await fetch(action, options))) {
      if (last.total) Object.assign(line.bar, { max: last.total, value: last.done });
      line.words.textContent = last.words ?? "";
    }
  } catch (error) {
    last = { words: line.stop.signal.aborted ? transfers.dataset.stopped : error.message };
  }
  line.words.textContent = last.words ?? `${last.what} ${last.mend}`;
  line.words.className = last.event === "done" ? "good" : "bad";
  line.bar.remove();
  line.button.textContent = transfers.dataset.close;
  line.button.addEventListener("click", () => line.remove());
}

addEventListener("beforeunload", (event) => {
  if (running) event.preventDefault();
});
