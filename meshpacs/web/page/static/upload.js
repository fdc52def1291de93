// The view "Upload": sends the DICOM files of folders, zip files and CDs.

const drop = document.getElementById("drop");
const state = document.getElementById("state");
const problems = document.getElementById("problems");
const question = document.getElementById("question");
const texts = JSON.parse(drop.dataset.texts);
const limits = JSON.parse(drop.dataset.limits);

const OTHER_FILES = /\.(exe|dll|so|jar|class|inf|ini|ico|txt|html?|css|js|json|xml|xsl|pdf|jpe?g|png|gif|bmp|svg|ttf|woff2?|chm|hlp|msi|bat|cmd|sh|db|log|rtf|docx?)$/i;
const DIRECTORY = /(^|[/\\ ])DICOMDIR\.?(;1)?$/i;
const SHOWN_PROBLEMS = 50;

/** Files that are sent at the same time. The node makes them durable together. */
const AT_ONCE = 4;

let uploading = false;

function words(name, values) {
  let text = texts[name];
  if (typeof text !== "string") text = values.n === 1 ? text.one : text.other;
  return text.replace(/\{(\w+)\}/g, (_, key) => values[key].toLocaleString(document.documentElement.lang));
}

// ---------------------------------------------------------------- files, folders and zip files

for (const input of drop.querySelectorAll("input")) {
  input.addEventListener("change", async () => {
    await upload([...input.files].map((file) => [file.webkitRelativePath || file.name, file]));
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
    files.push([entry.fullPath.slice(1), await new Promise((done, fail) => entry.file(done, fail))]);
    return;
  }
  const reader = entry.createReader();
  const next = () => new Promise((done, fail) => reader.readEntries(done, fail));
  for (let part = await next(); part.length; part = await next()) { // at most 100 at a time
    for (const inner of part) await collect(inner, files);
  }
}

/** The members of a zip file, each with a function that unpacks it (APPNOTE.TXT 4.3). */
async function members(zip) {
  const tail = new DataView(await zip.slice(-65557).arrayBuffer());
  let end = tail.byteLength - 22;
  while (end >= 0 && tail.getUint32(end, true) !== 0x06054b50) end -= 1;
  const start = end < 0 ? 0xffffffff : tail.getUint32(end + 16, true);
  if (start === 0xffffffff || tail.getUint32(end + 12, true) > limits.directory) throw new Error(texts.bad_zip);
  const list = new DataView(await zip.slice(start, start + tail.getUint32(end + 12, true)).arrayBuffer());
  const found = [];
  let total = 0; // members may overlap, so each being within the limit is not enough
  for (let at = 0; at + 46 <= list.byteLength; ) {
    const [size, unpacked, place] = [20, 24, 42].map((offset) => list.getUint32(at + offset, true));
    const member = { method: list.getUint16(at + 10, true), size, unpacked, place };
    if (!isBomb(size, unpacked)) total += unpacked;
    const nameEnd = at + 46 + list.getUint16(at + 28, true);
    const name = new TextDecoder().decode(list.buffer.slice(at + 46, nameEnd));
    if (!name.endsWith("/")) found.push([name, () => unpack(zip, member)]);
    at = nameEnd + list.getUint16(at + 30, true) + list.getUint16(at + 32, true);
  }
  if (isBomb(zip.size, total)) throw new Error(words("zip_bomb", { n: limits.ratio }));
  return found;
}

function isBomb(size, unpacked) {
  return unpacked > Math.max(limits.any, limits.ratio * size);
}

async function unpack(zip, { method, size, unpacked, place }) {
  if (isBomb(size, unpacked)) throw new Error(words("zip_bomb", { n: limits.ratio }));
  const head = new DataView(await zip.slice(place, place + 30).arrayBuffer());
  const start = place + 30 + head.getUint16(26, true) + head.getUint16(28, true);
  const data = zip.slice(start, start + size);
  if (method === 0) return data;
  if (method !== 8 || head.getUint16(6, true) & 1) throw new Error(texts.bad_zip);
  let left = unpacked;
  const asDeclared = new TransformStream({
    transform: (piece, out) => ((left -= piece.length) < 0 ? out.error() : out.enqueue(piece)),
  });
  const inflated = data.stream().pipeThrough(new DecompressionStream("deflate-raw")).pipeThrough(asDeclared);
  return new Response(inflated).blob().catch(() => Promise.reject(new Error(texts.bad_zip)));
}

// ---------------------------------------------------------------- sending

async function upload(files) {
  if (uploading || !files.length) return;
  uploading = true;
  drop.inert = true;
  problems.replaceChildren();
  const sent = { done: 0, cancelled: false, question: Promise.resolve(), answers: [], links: [], studies: new Map(), stored: 0, unchanged: 0, conflict: 0, refused: 0, skipped: 0 };
  try {
    const all = [];
    for (const [name, file] of files) {
      if (!/\.zip$/i.test(name)) all.push([name, async () => file]);
      else for (const [inner, open] of await members(file)) all.push([`${name}: ${inner}`, open]);
    }
    await noteMissing(all);
    const waiting = all.values();
    const sendNext = async () => {
      for (const [name, open] of waiting) {
        if (sent.cancelled) return;
        showProgress(sent.done, all.length);
        await sendFile(name, open, sent);
        sent.done += 1;
      }
    };
    await Promise.all(Array.from({ length: AT_ONCE }, sendNext));
    for (const answer of sent.links) note((await post("link", new URLSearchParams({ answer }))).words, "good");
  } catch (error) {
    sent.cancelled = true;
    if (error.message) note(error.message, "bad");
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
    const { files } = await open().then((file) => post("directory", file)).catch(() => ({ files: [] }));
    const folder = name.replace(DIRECTORY, "$1");
    const n = files.filter((file) => !present.has(plain(folder + file))).length;
    if (n) note(`${name}: ${words("missing", { n, total: files.length })}`, "bad");
  }
}

async function sendFile(name, open, sent) {
  let reply;
  try {
    const file = OTHER_FILES.test(name) || DIRECTORY.test(name) ? null : await open();
    reply = file ? {} : { result: "skipped" };
    while (!reply.result) {
      const known = sent.answers.length;
      const latest = sent.answers.slice(-100); // the node remembers no more, and addresses have a limit
      reply = await post(`file?answers=${latest}`, file);
      if (!reply.result) await answered(reply, known, sent);
    }
  } catch (error) {
    if (!error.message) throw error; // the user has cancelled
    reply = { result: "refused", words: error.message };
  }
  sent[reply.result] += 1;
  if (reply.study) sent.studies.set(reply.study, reply.title);
  if (reply.result === "refused") note(`${name}: ${reply.words}`, "bad");
}

/** Get the answer to a question, unless there are more answers than the file was sent with. */
function answered(reply, known, sent) {
  sent.question = sent.question.then(async () => {
    if (sent.answers.length > known) return;
    const { answer, link } = reply.ask ? await ask(reply.ask) : reply;
    sent.answers.push(answer);
    if (link) sent.links.push(answer);
  });
  return sent.question;
}

async function post(path, body) {
  const response = await fetch(drop.dataset.url + path, { method: "POST", body, headers: { Accept: "application/json" } });
  const reply = await response.json();
  if (!response.ok) throw new Error(`${reply.what} ${reply.mend}`);
  return reply;
}

/** Show a question of the node until it is answered. */
function ask(html) {
  question.innerHTML = html;
  question.showModal();
  const form = question.querySelector("form");
  return new Promise((done, fail) => {
    const cancel = () => fail(new Error(""));
    question.addEventListener("cancel", cancel, { once: true });
    form.querySelector("[value=cancel]").addEventListener("click", () => { question.close(); cancel(); });
    form.addEventListener("submit", async (event) => {
      event.preventDefault();
      try {
        const answer = await post("answer", new URLSearchParams(new FormData(form)));
        question.removeEventListener("cancel", cancel);
        question.close();
        done(answer);
      } catch (error) {
        const notice = form.querySelector(".notice");
        notice.textContent = error.message;
        notice.hidden = false;
      }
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
  const counts = ["stored", "unchanged", "conflict", "refused", "skipped"].filter((name) => sent[name]);
  const text = document.createElement("p");
  text.textContent = counts.map((name) => words(name, { n: sent[name] })).join(" ") || texts.nothing;
  const links = [...sent.studies].slice(0, 20).map(([uid, title], index) =>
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
