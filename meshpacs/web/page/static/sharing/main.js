/** The page that a link opens: says who shares a study, opens it, and shows it. */

import { ImageLoader, request } from "../images/source.js";
import { Viewer } from "../images/viewer.js";
import { Channel } from "./channel.js";
import { parseSecret } from "./handshake.js";
import { Leaves } from "./leaves.js";
import { Manifests } from "./manifests.js";
import { Peers } from "./peers.js";
import { SharedSource } from "./source.js";
import { Together } from "./together.js";

const page = document.body;
const texts = JSON.parse(page.dataset.texts);
const language = document.documentElement.lang;
const part = (name) => page.querySelector(`[data-part="${name}"]`);
const form = page.querySelector("form");
let clinic = "";
let viewer = null;
let together = null;
let peers = null;
let leaves = null;
let loaded = 0; // part of the images
let isAway = false;

const write = (name, values) => texts[name].replace(/\{(\w+)\}/g, (_, key) => values[key]);

/** States of a link that no new attempt changes. */
const FINAL = ["incomplete", "not_valid", "expired", "used", "revoked", "guessed", "old_browser"];

/** Write what is going on or wrong. Images that are loaded stay, unless their link was revoked. */
function showState(name) {
  if (viewer && name === "revoked") location.reload();
  const isFinal = FINAL.includes(name);
  const state = part(!viewer ? "state" : isFinal ? "ended" : "connection");
  state.textContent = name && texts[viewer && !isFinal ? "reconnecting" : name];
  if (!viewer) state.className = name === "opening" ? "" : "notice";
  state.hidden = !name;
  if (isFinal) form.hidden = part("connection").hidden = true;
}

/** Say who shares the study, and ask whether to open it. */
function offer({ until_us: until, code }) {
  part("offer").textContent = write("offer", { clinic });
  const when = new Date(until / 1000);
  const written = when.toLocaleString(language, { dateStyle: "long", timeStyle: "short" });
  part("until").textContent = write("until", { until: written });
  part("code").hidden = !code;
  form.elements.code.required = code;
  showState("");
  if (!form.hidden) return;
  form.hidden = false;
  (code ? form.elements.code : form.elements.open).focus();
}

/** Say who has signed the images, if that is known of all that were loaded. */
function showSigners(signers) {
  const names = [...new Set(signers.map((signer) => signer?.name))].join(", ");
  const text = signers.every((signer) => signer?.isOwn) ? "signed" : "signed_elsewhere";
  part("signed").textContent = signers.every(Boolean) ? write(text, { clinic, names }) : "";
}

/** A response of the clinic without its compression. Those of other browsers have none. */
function decoded(response) {
  if (response.headers.get("Content-Encoding") !== "gzip") return response;
  return new Response(response.body.pipeThrough(new DecompressionStream("gzip")), response);
}

/** Show the study. `node` is the beginning of the clinic's NodeId. */
async function show(channel, node) {
  const accepted = { "Accept-Language": language, "Accept-Encoding": "gzip" };
  const send = async (path, { headers, ...options } = {}) =>
    decoded(await channel.request(path, { ...options, headers: { ...headers, ...accepted } }));
  const get = async (path) => (await request(send, path, "application/json")).json();
  const opening = get("/contents"); // on its way while the viewer is built
  const images = new ImageLoader(send);
  leaves = new Leaves(
    async (root, index, signal) => (await images.load(`/leaves/${root}/${index}`, "*/*", signal)).data,
  );
  const manifests = new Manifests(node, send, write("unsigned", { clinic }), showSigners);
  const source = new SharedSource(send, leaves, manifests);
  const view = page.querySelector(".images");
  page.querySelector("main").hidden = true;
  view.hidden = false;
  viewer = new Viewer(view, source);
  const [study] = viewer.studies;
  let reports = null; // the last answer, which stays readable while the clinic is away
  viewer.loadReports = async () => {
    if (isAway && reports) return reports;
    ({ reports } = await get("/reports"));
    return reports;
  };
  const showContents = async (loading = get("/contents")) => {
    const contents = await loading;
    study.owners = { names: [clinic], is_ours: false }; // a link's visitor knows only the clinic that has made it
    source.renew();
    study.update({ ...contents, series: contents.series.map((each) => ({ ...each, here: false })) });
    return contents;
  };
  const showStates = async () => study.setStates(await get("/marks").catch(() => ({ complete: false })));
  const onProgress = (share) => {
    loaded = share;
    showProgress();
  };
  let loading = Promise.resolve();
  const loadAll = () => {
    const images = study.series.filter(({ kind }) => kind === "image").map(({ uid }) => uid);
    loading = loading.then(() => source.loadAhead(images, onProgress));
    return showStates();
  };
  try {
    viewer.onFirstPicture = async () => {
      if (!study.contents) return;
      loadAll();
      const { watch } = await import("../images/study_watch.js");
      let known = study.contents.count;
      const check = async () => {
        const { count } = await get("/count");
        const hasChanged = count && count !== known;
        if (hasChanged) await showContents().then(loadAll);
        known = count;
        return hasChanged;
      };
      watch(check);
    };
    const contents = await showContents(opening);
    part("actions").hidden = !contents.download;
    part("download").addEventListener("click", () => download(send));
    view.querySelector("[data-tool=keep]").hidden = !contents.marks;
    viewer.noteExport = (_, use) => send(`/picture/${use}`, { method: "POST" });
    const sendEvent = (event) => channel.sendEvent(event);
    const keep = (marks) => {
      const body = JSON.stringify(marks);
      const post = (path, options) => send(path, { ...options, method: "POST", body });
      return request(post, "/marks", "application/json");
    };
    viewer.saveMarks = (_, { marks }) => keep({ marks, name: part("name").value }).then(showStates);
    together = new Together(part("together"), viewer, texts, sendEvent, contents.marks && keep);
    peers = new Peers(leaves, sendEvent);
    channel.onEvent = (event) => {
      peers.receive(event);
      if (event.event === "together") together.receive(event);
    };
    join(channel);
  } catch (error) {
    study.fail(error.message);
  }
  viewer.active.element.focus();
}

/** Save the study as a zip file. It comes through the link's channel, not as a browser's download. */
async function download(send) {
  const [button, progress, problem] = ["download", "downloading", "problem"].map(part);
  let bytes = 0;
  const show = () => (progress.textContent = write("downloading", { megabytes: Math.floor(bytes / 1e6) }));
  const counted = new TransformStream({
    transform(piece, controller) {
      bytes += piece.length;
      show();
      controller.enqueue(piece);
    },
  });
  show();
  [button.disabled, progress.hidden, problem.hidden] = [true, false, true];
  try {
    const { body, headers } = await request(send, "/download", "application/zip");
    const [, name] = /filename="(.+)"/.exec(headers.get("Content-Disposition"));
    const { saveFile } = await import("../images/output.js");
    saveFile(await new Response(body.pipeThrough(counted), { headers }).blob(), name);
  } catch (error) {
    problem.textContent = `${texts.download_failed} ${error.message}`;
    problem.hidden = false;
  }
  [button.disabled, progress.hidden] = [false, true];
}

/** Meet the others who have opened the link. */
function join(channel) {
  peers.join(channel.ice);
  together.join();
}

function showProgress() {
  const percent = Math.floor(100 * loaded);
  const some = isAway ? write("missing", { percent: 100 - percent }) : write("progress", { percent });
  const text = percent < 100 ? some : texts.all_here;
  const progress = part("progress");
  if (progress.textContent !== text) progress.textContent = text; // each change draws the page
}

/** Note whether the clinic can be reached. Without it, images come from other browsers. */
function setAway(away) {
  isAway = away;
  part("way").hidden = away;
  if (!leaves) return;
  leaves.isAway = away;
  showProgress();
}

function start() {
  addEventListener("hashchange", () => location.reload()); // another link was opened in this tab
  const secret = parseSecret(location.hash.slice(1));
  if (!secret) {
    showState("incomplete");
    return;
  }
  const channel = new Channel(page.dataset.connect, secret, (state, details) => {
    if (details?.clinic) part("clinic").textContent = clinic = details.clinic;
    if (state === "ready") {
      if (!viewer) offer(details);
    } else if (state === "open") {
      showState("");
      setAway(false);
      if (!viewer) show(channel, secret.clinic);
      if (together) join(channel);
    } else if (state === "way") {
      part("way").textContent = texts[details.way];
    } else {
      form.elements.open.disabled = false;
      showState(state);
      setAway(true);
      if (FINAL.includes(state)) {
        peers?.end();
        channel.end(texts[state]);
      }
      if (state === "wrong_code") form.elements.code.select();
    }
  });
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    form.elements.open.disabled = true;
    showState("opening");
    channel.open(form.elements.code.value);
  });
  channel.run();
}

part("old_browser").remove();
if (globalThis.crypto?.subtle && globalThis.DecompressionStream) start();
else showState("old_browser");
