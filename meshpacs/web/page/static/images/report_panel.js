/** The panel beside the viewer: a study's reports, and the editor that saves a draft as it is typed. */

import { patientsIn } from "./labels.js";
import { request } from "./source.js";

const SAVE_MS = 500;
const RETRY_MS = 3000;
const REFRESH_MS = 20_000;
const KEEPALIVE_CHARACTERS = 20_000; // a request of up to 64 KiB outlives its tab

const part = (name) => document.getElementById(`report-${name}`);
const element = (name, properties) => Object.assign(document.createElement(name), properties);
const button = (textContent, onclick, more) => element("button", { type: "button", textContent, onclick, ...more });
const notice = (textContent) => element("p", { className: "notice", textContent });
const token = () => [...crypto.getRandomValues(new Uint32Array(3))].map((each) => each.toString(16)).join("");
const newDraft = () => ({ id: token(), revision: 0, text: "", key_images: [] });
const contentOf = ({ text, key_images }) => JSON.stringify([text, key_images]);

export class ReportPanel {
  #viewer;
  #reloadStudy;
  #texts = JSON.parse(part("panel").dataset.texts);
  #editor = token();
  #draft = newDraft();
  #saved = contentOf(this.#draft);
  #state = null; // the node's last answer
  #turn = Promise.resolve();
  #timer = null;
  #loads = 0;
  #styled;

  constructor(viewer, reloadStudy) {
    [this.#viewer, this.#reloadStudy] = [viewer, reloadStudy];
    const sheet = element("link", { rel: "stylesheet", href: new URL("../reports.css", import.meta.url) });
    this.#styled = new Promise((resolve) => (sheet.onload = sheet.onerror = resolve));
    document.head.append(sheet);
    part("text").oninput = ({ target }) => this.#change({ text: target.value });
    part("mark").onclick = () => this.#mark();
    part("sign").onclick = () => this.#sign();
    part("discard").onclick = () => confirm(this.#texts.discard_sure) && this.#change({ text: "", key_images: [] });
    part("list").onclick = ({ target: { dataset } }) => {
      if (dataset.image) this.#showImage(dataset.image, Number(dataset.frame));
      if (dataset.document) this.#showDocument(dataset.document);
    };
    document.addEventListener("visibilitychange", () => (document.hidden ? this.#save() : this.#refresh()));
    viewer.view.addEventListener("study-changed", () => {
      part("list").replaceChildren();
      if (this.#state) this.#state.html = "";
      if (!viewer.studies[0].contents) return this.#say(viewer.studies[0].problem);
      this.#refresh();
    });
    addEventListener("beforeunload", (event) => {
      if (this.#isSaved) return;
      this.#save();
      event.preventDefault();
    });
    setInterval(() => document.hidden || this.#refresh(), REFRESH_MS);
  }

  async toggle() {
    await this.#styled;
    const isOpen = !part("panel").toggleAttribute("hidden");
    part("toggle").ariaPressed = isOpen;
    if (!isOpen) return;
    await this.#load().catch((error) => this.#say(error));
    if (!this.#state?.is_reported) part("text").focus();
  }

  get #isSaved() {
    return contentOf(this.#draft) === this.#saved;
  }

  #say(error) {
    const text = error instanceof TypeError ? this.#texts.offline : (error?.message ?? error);
    part("problem").replaceChildren(...(text ? [notice(text)] : []));
  }

  async #ask(path, options, headers) {
    const send = (address, usual) => fetch(address, { ...usual, ...options });
    return (await request(send, part("panel").dataset.address + path, "application/json", null, headers)).json();
  }

  #post(path, more) {
    const body = JSON.stringify({ ...this.#draft, editor: this.#editor, user: part("panel").dataset.user, ...more });
    return this.#ask(path, { method: "POST", body, keepalive: body.length < KEEPALIVE_CHARACTERS });
  }

  /** One change at a time, so that no older text overtakes a newer one. `work` must not throw. */
  #inTurn(work) {
    return (this.#turn = this.#turn.then(work));
  }

  // ------------------------------------------------------------ showing

  #refresh() {
    if (!part("panel").hidden) this.#load({ "X-Background": "1" }).catch(() => {});
  }

  async #load(headers) {
    const turn = ++this.#loads;
    const state = await this.#ask("", {}, headers);
    if (turn !== this.#loads) return;
    if (state.html !== this.#state?.html) part("list").innerHTML = state.html;
    if (!this.#state) this.#edit(state.drafts.at(-1) ?? this.#draft);
    this.#state = state;
    part("editor").hidden = !state.signer && this.#isSaved;
    part("no-right").hidden = Boolean(state.signer);
    part("label").textContent = state.is_reported ? this.#texts.addendum : this.#texts.report;
    const others = state.drafts.filter(({ id }) => id !== this.#draft.id);
    part("others").replaceChildren(...others.flatMap((draft) => [
      notice(this.#texts.other_draft),
      element("p", { className: "report-words", textContent: draft.text, tabIndex: 0 }),
      button(this.#texts.edit, () => this.#switchTo(draft)),
    ]));
  }

  #edit(draft) {
    [this.#draft, this.#saved] = [draft, contentOf(draft)];
    this.#showDraft();
  }

  async #switchTo(draft) {
    await this.#save();
    if (this.#isSaved) this.#edit(draft);
    this.#refresh();
  }

  #showDraft() {
    const { text, key_images: images } = this.#draft;
    const isEmpty = !text && !images.length;
    if (part("text").value !== text) part("text").value = text;
    part("sign").disabled = !text.trim();
    part("discard").disabled = isEmpty;
    part("saved").textContent = !this.#isSaved ? this.#texts.unsaved : isEmpty ? "" : this.#texts.saved;
    if (part("images").dataset.shown === String(images)) return;
    part("images").dataset.shown = images;
    part("images").replaceChildren(...images.map((image, i) => {
      const [pair, name] = [element("span", { className: "modes" }), this.#texts.key_image.replace("{n}", i + 1)];
      const remove = () => this.#change({ key_images: images.filter((each) => each !== image) });
      pair.append(button(name, () => this.#showImage(...image)), button("×", remove, { ariaLabel: `${this.#texts.remove}: ${name}` }));
      return pair;
    }));
  }

  #showImage(uid, frame) {
    this.#choose(this.#viewer.studies[0].find(uid, frame));
  }

  #showDocument(uid) {
    const series = this.#viewer.studies[0].series.find(({ instances }) => instances.some((each) => each.uid === uid));
    this.#choose(series && { series });
  }

  #choose(wanted) {
    this.#say(wanted ? "" : this.#texts.absent);
    if (wanted) this.#viewer.choose(wanted);
  }

  // ------------------------------------------------------------ writing

  #mark() {
    const { frame, study, hasImages } = this.#viewer.active;
    if (!hasImages || !frame || study !== this.#viewer.studies[0]) return this.#say(this.#texts.other_study);
    const image = [frame.instance.uid, frame.isSingle ? 0 : frame.number];
    const marked = this.#draft.key_images;
    if (!marked.some((each) => String(each) === String(image))) this.#change({ key_images: [...marked, image] });
    part("text").focus();
  }

  #change(content) {
    Object.assign(this.#draft, content);
    this.#showDraft();
    this.#timer ??= setTimeout(() => this.#save(), SAVE_MS);
  }

  #save() {
    clearTimeout(this.#timer);
    this.#timer = null;
    return this.#inTurn(async () => {
      if (this.#isSaved) return;
      const { id } = this.#draft;
      const content = contentOf(this.#draft);
      try {
        Object.assign(this.#draft, await this.#post("/draft"));
        this.#saved = content;
        this.#say("");
        if (this.#draft.id !== id) this.#refresh(); // another tab has changed it, and both are kept
      } catch (error) {
        this.#saved = null; // only the response may have been lost
        this.#say(error);
        this.#timer ??= setTimeout(() => this.#save(), RETRY_MS);
      }
      this.#showDraft();
    });
  }

  #sign() {
    const { signer, seen } = this.#state;
    const { contents, problem } = this.#viewer.studies[0];
    if (!contents) return this.#say(problem || this.#viewer.texts.loading);
    const values = { name: signer, patient: patientsIn(contents) };
    if (!confirm(this.#texts.sign_sure.replace(/\{(\w+)\}/g, (_, key) => values[key]))) return;
    part("editor").disabled = true;
    this.#save();
    this.#inTurn(async () => {
      try {
        await this.#post("/sign", { seen, digest: contents.digest });
        this.#edit(newDraft());
        this.#say("");
      } catch (error) {
        this.#say(error);
        await this.#reloadStudy().catch(() => {}); // it may have changed
      }
      await this.#load().catch((error) => this.#say(error));
      part("editor").disabled = false;
      part("list").querySelector("article:last-of-type")?.scrollIntoView({ block: "nearest" });
    });
  }
}
