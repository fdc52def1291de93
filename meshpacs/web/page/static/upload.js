// The view "Upload": sends the DICOM files of folders, zip files and CDs.

import { post, sendWith } from "./forms.js";
import { ask, Refusal } from "./node_requests.js";
import { DamagedMember, members, ZipBomb } from "./zip_members.js";

const drop = document.getElementById("drop");
const state = document.getElementById("state");
const problems = document.getElementById("problems");
const question = document.getElementById("question");
const choose = document.getElementById("choose");
const texts = JSON.parse(drop.dataset.texts);
const limits = JSON.parse(drop.dataset.limits);

const OTHER_FILES = /\.(exe|dll|so|jar|class|inf|ini|ico|txt|html?|css|js|json|xml|xsl|pdf|jpe?g|png|gif|bmp|svg|ttf|woff2?|chm|hlp|msi|bat|cmd|sh|db|log|rtf|docx?)$/i;
const DIRECTORY = /(^|[/\\ ])DICOMDIR\.?(;1)?$/i;
const SHOWN_PROBLEMS = 50;

/** Files that are named if they are left out, since they may have a report or images. The rest is mostly a CD's viewer. */
const NOTABLE_FILES = /\.(pdf|rtf|docx?|zip|7z|rar|iso)$/i;
const SHOWN_NOTABLE = 10;

/** Requests at the same time: the browser reads the files of one while the node stores those of the other. */
const AT_ONCE = 2;

let uploading = false;

function words(name, values) {
  let text = texts[name];
  if (typeof text !== "string") text = values.n === 1 ? text.one : text.other;
  return text.replace(/\{(\w+)\}/g, (_, key) => values[key].toLocaleString(document.documentElement.lang));
}

// ---------------------------------------------------------------- files, folders and zip files

for (const input of drop.querySelectorAll("[type=file]")) {
  input.addEventListener("change", async () => {
    await upload([...input.files].map((file) => [file.webkitRelativePath || file.name, async () => file]));
    input.value = "";
  });
}

addEventListener("dragover", (event) => {
  event.preventDefault();
  drop.classList.add("over");
});
addEventListener("dragleave", () => drop.classList.remove("over"));
addEventListener("drop", async (event) => {
  event.preventDefault();
  drop.classList.remove("over");
  const entries = [...event.dataTransfer.items].map((item) => item.webkitGetAsEntry());
  const files = [];
  for (const entry of entries.filter(Boolean)) await collect(entry, files);
  await upload(files);
});

/** Add all files of a dropped folder. */
async function collect(entry, files) {
  if (entry.isFile) {
    files.push([entry.fullPath.slice(1), () => new Promise((done, fail) => entry.file(done, fail))]);
    return;
  }
  const reader = entry.createReader();
  const next = () => new Promise((done, fail) => reader.readEntries(done, fail));
  for (let part = await next(); part.length; part = await next()) { // at most 100 at a time
    for (const inner of part) await collect(inner, files);
  }
}

/** The files in a chosen one, as [name, open]. A bad zip file fails only when it is opened, like any other bad file. */
async function filesIn(name, open) {
  if (!/\.zip$/i.test(name)) return [[name, open]];
  try {
    const found = await members(await open(), limits);
    return found.map((member) => [`${name}: ${member.name}`, () => member.unpack().catch(refuseZip)]);
  } catch (error) {
    return [[name, () => refuseZip(error)]];
  }
}

class BadZip extends Error {}

async function refuseZip(error) {
  if (error instanceof DamagedMember) throw new BadZip(texts.damaged);
  throw new BadZip(error instanceof ZipBomb ? words("zip_bomb", { n: limits.ratio }) : texts.bad_zip);
}

// ---------------------------------------------------------------- sending

async function upload(files) {
  if (uploading || !files.length) return;
  uploading = true;
  drop.inert = true;
  problems.replaceChildren();
  const sent = { done: 0, cancelled: false, question: Promise.resolve(), answers: [], studies: new Map(), unseen: new Set(), notable: [], stored: 0, withheld: 0, erased: 0, unchanged: 0, conflict: 0, refused: 0, unsent: 0, skipped: 0 };
  const stop = (error) => {
    sent.cancelled = true;
    if (error.message) note(error.message, "bad");
  };
  try {
    const all = [];
    for (const [name, open] of files) {
      for (const file of await filesIn(name, open)) all.push(file);
    }
    await noteMissing(all);
    const waiting = all.values();
    const sendNext = async () => {
      const batch = [];
      for (const [name, open] of waiting) {
        if (sent.cancelled) return;
        showProgress(sent.done, all.length);
        const file = await readFile(name, open, sent);
        if (!file) continue;
        const bytes = batch.reduce((sum, other) => sum + other.size, file.size);
        if (bytes > limits.bytes || batch.length === limits.files) await sendFiles(batch.splice(0), sent);
        batch.push(file);
        // The first file goes alone, because it mostly leads to a question, and is then sent again.
        if (!sent.studies.size) await sendFiles(batch.splice(0), sent);
      }
      await sendFiles(batch, sent);
    };
    await Promise.all(Array.from({ length: AT_ONCE }, () => sendNext().catch(stop)));
    if (sent.studies.size) sent.unsent += all.length - sent.done; // after Cancel, a study may be incomplete
  } catch (error) {
    stop(error);
  }
  showResult(sent);
  drop.inert = false;
  uploading = false;
}

/** Say for each DICOMDIR how many of its files are missing. Case, version and extension may differ. */
async function noteMissing(all) {
  const plain = (name) => name.replaceAll("\\", "/").toLowerCase().replace(/;1$/, "");
  const present = new Set(all.flatMap(([name]) => [plain(name), plain(name).replace(/\.[^./]*$/, "")]));
  for (const [name, open] of all.filter(([name]) => DIRECTORY.test(name))) {
    // A damaged DICOMDIR must not keep the images out.
    const { files } = await open().then((file) => send("directory", file)).catch(() => ({ files: [] }));
    const folder = name.replace(DIRECTORY, "$1");
    const n = files.filter((file) => !present.has(plain(folder + file))).length;
    if (n) note(`${name}: ${words("missing", { n, total: files.length })}`, "bad");
  }
}

/** A file to send, or nothing if it has its result. One that shares a request is read first, so that it cannot break that off. */
async function readFile(name, open, sent) {
  try {
    if (!OTHER_FILES.test(name) && !DIRECTORY.test(name)) {
      const file = await open();
      return { name, size: file.size, content: file.size > limits.bytes ? file : await file.arrayBuffer() };
    }
    count(name, { result: "skipped" }, sent);
  } catch (error) {
    count(name, failure(error), sent);
  }
  return null;
}

/** Send files in one request. The node stops at a file that needs an answer; the rest is then sent again. */
async function sendFiles(files, sent) {
  try {
    while (files.length && !sent.cancelled) {
      const known = sent.answers.length;
      const latest = sent.answers.slice(-100); // the node remembers no more, and addresses have a limit
      const body = new Blob(files.map((file) => file.content));
      const replies = await send(`files?sizes=${files.map((file) => file.size)}&answers=${latest}${choose.checked ? "&choose" : ""}`, body);
      for (const reply of replies.files) {
        if (reply.result) count(files.shift().name, reply, sent);
        else await answered(reply, known, sent);
      }
    }
  } catch (error) {
    if (!error.message) throw error; // the user has cancelled
    for (const { name } of files) count(name, failure(error), sent);
  }
}

function failure(error) {
  const isRefused = error instanceof Refusal || error instanceof BadZip;
  return isRefused ? { result: "refused", words: error.message } : { result: "unsent", words: texts.not_sent };
}

function count(name, reply, sent) {
  sent.done += 1;
  sent[reply.result] += 1;
  if (reply.study) sent.studies.set(reply.study, reply.title);
  if (reply.result === "withheld") sent.unseen.add(reply.study);
  if (reply.result === "skipped" && NOTABLE_FILES.test(name)) sent.notable.push(name);
  if (["refused", "unsent"].includes(reply.result)) note(`${name}: ${reply.words}`, "bad");
}

/** Get the answer to a question, unless there are more answers than the file was sent with. */
function answered(reply, known, sent) {
  sent.question = sent.question.then(async () => {
    if (sent.answers.length > known) return;
    const { answer, linked } = reply.ask ? await askUser(reply.ask) : reply;
    sent.answers.push(answer);
    if (linked) note(linked, "good");
  });
  return sent.question;
}

const send = async (path, body) => (await ask(drop.dataset.url + path, { method: "POST", body })).json();

/** Show a question of the node until it is answered. */
function askUser(html) {
  question.innerHTML = html;
  question.showModal();
  const form = question.querySelector("form");
  return new Promise((done, fail) => {
    const cancel = () => fail(new Error(""));
    question.addEventListener("cancel", cancel, { once: true });
    form.querySelector("[value=cancel]").addEventListener("click", () => { question.close(); cancel(); });
    sendWith(form, async (fields) => {
      const answer = await post(form, form.action, fields);
      question.removeEventListener("cancel", cancel);
      question.close();
      done(answer);
    });
  });
}

// ---------------------------------------------------------------- what is shown

function showProgress(done, total) {
  let bar = state.querySelector("progress");
  if (!bar) {
    state.replaceChildren((bar = document.createElement("progress")), document.createElement("span"));
  }
  Object.assign(bar, { max: total, value: done });
  bar.nextSibling.textContent = ` ${words("progress", { n: done, total })}`;
}

function showResult(sent) {
  const counts = ["stored", "withheld", "erased", "unchanged", "conflict", "refused", "unsent", "skipped"].filter((name) => sent[name]);
  const text = document.createElement("p");
  text.textContent = counts.map((name) => words(name, { n: sent[name] })).join(" ") || texts.nothing;
  for (const name of sent.notable.slice(0, SHOWN_NOTABLE)) note(words("left_out", { name }), "");
  if (sent.withheld || sent.erased) text.className = "notice";
  const links = [...sent.studies].filter(([uid]) => !sent.unseen.has(uid)).slice(0, 20).map(([uid, title], index) =>
    button(drop.dataset.images + encodeURIComponent(uid), sent.studies.size > 1 ? title || words("open", { n: index + 1 }) : texts.open_one));
  if (sent.conflict) links.push(button(drop.dataset.conflicts, texts.choose));
  state.replaceChildren(text, ...links);
}

function button(address, text) {
  const link = document.createElement("a");
  link.className = "button";
  link.href = address;
  link.textContent = text;
  return link;
}

function note(text, kind) {
  if (problems.children.length >= SHOWN_PROBLEMS) return;
  const line = problems.appendChild(document.createElement("li"));
  line.textContent = text;
  line.className = kind;
}

addEventListener("beforeunload", (event) => {
  if (uploading) event.preventDefault();
});
