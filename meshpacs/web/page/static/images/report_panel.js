/**
 * The panel beside the viewer: a study's reports, and the editor that saves a draft as it is typed.
 *
 * It keeps the text while the session has ended or the node is off, and follows what the user writes in
 * another tab. If both tabs are typed in, each offers the other's text. Each open prior gets a line with
 * its report.
 */

import { loadWith, refreshSoon, update } from "../live.js";
import { ask, pageText, Refusal } from "../node_requests.js";
import { drawingOf } from "./annotations.js";
import { patientOf, patientsIn, sum } from "./labels.js";
import { marksOf, token } from "./measurements.js";
import { PriorReports } from "./prior_reports.js";
import { loadStyle, showKeyImages } from "./report.js";
import { Typing } from "./typing.js";

const SAVE_MS = 500;
const RETRY_MS = 3000;
const SIGNED_AND_NEXT = "signed-and-next";
const KEEPALIVE_CHARACTERS = 20_000; // a request of up to 64 KiB outlives its tab

const part = (name) => document.getElementById(`report-${name}`);
const element = (name, properties) => Object.assign(document.createElement(name), properties);
const button = (textContent, onclick, more) => element("button", { type: "button", textContent, onclick, ...more });
const notice = (textContent) => element("p", { className: "notice", textContent });
const EMPTY = { text: "", key_images: [], key_views: [], seen_patient: "" };
const newDraft = () => ({ id: token(), revision: 0, ...EMPTY });
const contentOf = ({ text, key_images, key_views }) => JSON.stringify([text, key_images, key_views]);
const hasContent = ({ text, key_images: images }) => Boolean(text.trim() || images.length);

export class ReportPanel {
  #viewer;
  #reloadStudy;
  #measurementList; // a promise
  #priorReports;
  #typing;
  #texts = JSON.parse(part("panel").dataset.texts);
  #editor = token();
  #draft = newDraft();
  #saved = contentOf(this.#draft);
  #isStored = false; // whether the node had the draft when this panel last knew
  #wasGone = false; // whether the user has written on in a draft that was signed or discarded elsewhere
  #state = null; // the node's last answer
  #turn = Promise.resolve();
  #timer = null;
  #loads = 0;
  #isOpening = false; // until the first answer after it was opened
  #isSigning = false; // from the user's yes to the node's answer, the text must not change
  #isFollowed = false; // whether the text is from another tab, and the user has neither touched it nor been asked since

  constructor(viewer, reloadStudy, measurementList) {
    [this.#viewer, this.#reloadStudy, this.#measurementList] = [viewer, reloadStudy, measurementList];
    this.#priorReports = new PriorReports(viewer, {
      place: part("priors"),
      failed: this.#texts.prior_failed,
      showImage: this.#showImage.bind(this),
      showDocument: this.#showDocument.bind(this),
    });
    this.#typing = new Typing(viewer, { text: part("text"), hint: part("keys"), texts: this.#texts });
    part("text").oninput = ({ target }) => this.#change({ text: target.value });
    part("mark").onclick = () => this.#mark();
    part("sign").onclick = () => this.#sign();
    part("next").onclick = () => this.#sign(part("next").dataset.address);
    part("discard").onclick = () => confirm(this.#texts.discard_sure) && this.#change(EMPTY);
    part("list").onclick = ({ target: { dataset } }) => {
      if (dataset.document) this.#showDocument(viewer.studies[0], dataset.document);
    };
    document.addEventListener("visibilitychange", () => (document.hidden ? this.#save() : this.#refresh()));
    addEventListener("focus", () => this.#refresh()); // another window may have changed the draft
    viewer.view.addEventListener("series-changed", () => this.#refresh());
    viewer.view.addEventListener("study-changed", ({ detail: former }) => {
      if (former === this.#draft.seen_patient) this.#draft.seen_patient = ""; // the viewer has said so
      const { contents } = viewer.studies[0];
      part("list").replaceChildren(contents ? element("p", { className: "quiet", textContent: pageText("loading") }) : "");
      if (this.#state) this.#state.html = "";
      if (contents) return this.#refresh();
      part("saved").textContent = "";
      this.#say(viewer.studies[0].problem);
    });
    addEventListener("beforeunload", (event) => {
      if (this.#isSaved) return;
      this.#save();
      event.preventDefault();
    });
    loadWith(part("list"), (background) => this.#load(background));
  }

  async toggle() {
    await loadStyle();
    const isOpen = !part("panel").toggleAttribute("hidden");
    part("toggle").ariaPressed = isOpen;
    part("list").toggleAttribute("data-live", isOpen);
    this.#isOpening = isOpen;
    this.#refresh();
  }

  get #isSaved() {
    return contentOf(this.#draft) === this.#saved;
  }

  #say(error) {
    const text = error instanceof TypeError || error instanceof SyntaxError ? this.#texts.offline : (error?.message ?? error);
    part("problem").replaceChildren(...(text ? [notice(text)] : []));
  }

  async #ask(path, options) {
    return (await ask(part("panel").dataset.address + path, options)).json();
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
    refreshSoon(part("list"));
  }

  async #load(background) {
    this.#priorReports.refresh();
    const turn = ++this.#loads;
    const { revision } = this.#draft;
    const state = await this.#ask("", background).catch((error) => this.#showFailure(error));
    if (!state || turn !== this.#loads) return;
    if (state.html !== this.#state?.html) {
      update(part("list"), state.html);
      showKeyImages(part("list"), this.#viewer.studies[0].uid, this.#viewer.frames, (...image) => this.#showImage(this.#viewer.studies[0], ...image));
    }
    if (!this.#state) this.#edit(state.drafts.at(-1) ?? this.#draft);
    else if (revision === this.#draft.revision) this.#follow(state.drafts); // else they may precede a save
    this.#state = state;
    part("editor").hidden = !state.signer && this.#isSaved;
    part("no-right").hidden = Boolean(state.signer);
    part("label").textContent = state.is_reported ? this.#texts.addendum : this.#texts.report;
    if (this.#isOpening) {
      const isNext = sessionStorage.getItem(SIGNED_AND_NEXT); // the study waits for a text, whatever has reopened it
      sessionStorage.removeItem(SIGNED_AND_NEXT);
      if (isNext || !state.is_reported || this.#viewer.studies[0].contents?.late) part("text").focus();
    }
    this.#isOpening = false;
    const others = state.drafts.filter(({ id }) => id !== this.#draft.id);
    if (part("others").dataset.shown === JSON.stringify(others)) return;
    part("others").dataset.shown = JSON.stringify(others);
    part("others").replaceChildren(...others.flatMap((draft) => [
      notice(this.#texts.other_draft),
      element("p", { className: "report-words", textContent: draft.text, tabIndex: 0 }),
      button(this.#texts.edit, () => this.#switchTo(draft)),
    ]));
  }

  /** Say why there are no reports to show. If no clinic shows the study, the viewer knows the reason best. */
  #showFailure(error) {
    const { contents, problem } = this.#viewer.studies[0];
    const isAbsent = error instanceof Refusal && !contents && problem;
    const textContent = isAbsent ? problem : this.#texts.failed;
    if (!this.#state?.html) part("list").replaceChildren(element("p", { className: "quiet", textContent }));
    if (!isAbsent) throw error;
  }

  /** Take over what another tab has done to the draft. Unsaved words stay, and become a second draft. */
  #follow(drafts) {
    if (!this.#isSaved || this.#isSigning) return;
    const { id, revision } = this.#draft;
    const stored = drafts.find((draft) => draft.id === id);
    if (stored && stored.revision !== revision && stored.editor !== this.#editor) {
      this.#edit(stored);
      this.#isFollowed = true;
      this.#say(this.#texts.draft_changed);
    } else if (!stored && hasContent(this.#draft)) {
      this.#edit(newDraft());
      this.#say(this.#texts.draft_gone);
    }
  }

  #edit(draft) {
    this.#isFollowed = this.#wasGone = false;
    [this.#draft, this.#saved, this.#isStored] = [draft, contentOf(draft), hasContent(draft)];
    if (Object.keys(draft.seen_images ?? {}).length) this.#viewer.studies[0].readSince(draft.seen_images);
    this.#showDraft();
  }

  async #switchTo(draft) {
    await this.#save();
    if (this.#isSaved) this.#edit(draft);
    this.#refresh();
  }

  #showDraft() {
    const { text, key_images: images, key_views: views } = this.#draft;
    const isEmpty = !text && !images.length;
    if (part("text").value !== text) part("text").value = text;
    part("sign").disabled = part("next").disabled = !text.trim();
    part("discard").disabled = isEmpty;
    part("saved").textContent = !this.#isSaved ? this.#texts.unsaved : isEmpty ? "" : this.#texts.saved;
    if (part("images").dataset.shown === JSON.stringify([images, views])) return;
    part("images").dataset.shown = JSON.stringify([images, views]);
    part("images").replaceChildren(...images.map((image, i) => {
      const [pair, name] = [element("span", { className: "modes" }), this.#texts.key_image.replace("{n}", i + 1)];
      const remove = () => this.#change({ key_images: images.toSpliced(i, 1), key_views: views.toSpliced(i, 1) });
      pair.append(button(name, () => this.#showImage(this.#viewer.studies[0], ...image, views[i])), button("×", remove, { ariaLabel: `${this.#texts.remove}: ${name}` }));
      return pair;
    }));
  }

  #showImage(study, uid, frame, view) {
    const picture = this.#choose(study.find(uid, frame));
    if (view) picture?.showKeyImage(view);
  }

  #showDocument(study, uid) {
    const series = study.series.find(({ instances }) => instances.some((each) => each.uid === uid));
    this.#choose(series && { series });
  }

  #choose(wanted) {
    this.#say(wanted ? "" : this.#texts.absent);
    return wanted && this.#viewer.choose(wanted);
  }

  // ------------------------------------------------------------ writing

  #mark() {
    const { active } = this.#viewer;
    const { drawnFrame: frame, study, hasImages } = active;
    if (!hasImages || !frame || study !== this.#viewer.studies[0]) return this.#say(this.#texts.other_study);
    const image = [frame.instance.uid, frame.isSingle ? 0 : frame.number];
    const view = { ...active.keyView, marks: active.keyView.marks.map(drawingOf) };
    const { key_images: images, key_views: views } = this.#draft;
    const isSame = (each, i) => JSON.stringify([each, views[i]]) === JSON.stringify([image, view]);
    if (!images.some(isSame)) this.#change({ key_images: [...images, image], key_views: [...images.map((_, i) => views[i] ?? null), view] });
    part("text").focus();
  }

  #change(content) {
    Object.assign(this.#draft, content);
    this.#isFollowed = false;
    this.#showDraft();
    this.#timer ??= setTimeout(() => this.#save(), SAVE_MS);
  }

  #save() {
    clearTimeout(this.#timer);
    this.#timer = null;
    return this.#inTurn(async () => {
      if (this.#isSaved) return;
      const { id } = this.#draft;
      const [content, isKept] = [contentOf(this.#draft), hasContent(this.#draft)];
      try {
        const [study] = this.#viewer.studies;
        if (study.contents) this.#draft.seen_images = study.seen;
        this.#draft.seen_patient ||= patientOf(study.contents);
        const { is_new: isNew, ...stored } = await this.#post("/draft");
        const isGone = isNew && this.#isStored;
        Object.assign(this.#draft, stored);
        [this.#saved, this.#isStored, this.#wasGone] = [content, isKept, isKept && (isGone || this.#wasGone)];
        this.#say(this.#wasGone ? this.#texts.draft_gone_kept : "");
        if (isGone || this.#draft.id !== id) this.#refresh(); // if another tab has changed it, both are kept
      } catch (error) {
        this.#saved = null; // only the response may have been lost
        this.#say(error);
        this.#timer ??= setTimeout(() => this.#save(), RETRY_MS);
      }
      this.#showDraft();
    });
  }

  /** The views of the key images, with the measurements that are on them now. */
  #withMeasurements() {
    const { measured, studies } = this.#viewer;
    return this.#draft.key_views.map((view, i) => {
      const [uid, number] = this.#draft.key_images[i];
      const frame = { instance: { uid }, number: number || 1 };
      const stored = studies[0].states.marksOn(frame).filter(({ isSaved }) => isSaved);
      const all = [...(view?.marks ?? []), ...stored, ...measured.on(frame).filter(({ isBegun }) => !isBegun).flatMap(marksOf)].map(drawingOf);
      return view && { ...view, marks: [...new Map(all.map((mark) => [JSON.stringify(mark), mark])).values()] };
    });
  }

  /** Sign, and then go to the address `next` if there is one. */
  #sign(next) {
    const { signer, seen, drafts, is_reported: isAddendum, reported_by: signers } = this.#state;
    const [study] = this.#viewer.studies;
    const { contents, problem } = study;
    if (!contents) return this.#say(problem || this.#viewer.texts.loading);
    if (this.#draft.seen_patient && this.#draft.seen_patient !== patientOf(contents)) {
      this.#draft.seen_patient = patientOf(contents);
      return this.#say(this.#texts.other_patient);
    }
    const { unseen: [unseen], awaited } = study;
    if (unseen) {
      this.#viewer.choose(unseen);
      return this.#say(this.#texts.unseen);
    }
    const values = { name: signer, patient: patientsIn(contents), signers };
    const counts = [[this.#texts.covers_new, sum(study.arrived.values())], [this.#viewer.texts.awaited, awaited], [this.#viewer.texts.waiting, study.waiting]];
    const warnings = counts.flatMap(([text, n]) => (n ? [text.replace("{n}", n)] : []));
    if (this.#isFollowed) warnings.unshift(this.#texts.draft_changed);
    this.#isFollowed = false;
    const question = this.#texts[isAddendum ? "addendum_sure" : "sign_sure"].replace(/\{(\w+)\}/g, (_, key) => values[key]);
    if (!confirm([...warnings, question].join("\n\n"))) return;
    const shown = { seen, seen_drafts: drafts.filter(({ id }) => id !== this.#draft.id).map(({ revision }) => revision) };
    part("editor").disabled = this.#isSigning = true;
    this.#save();
    this.#inTurn(async () => {
      try {
        await this.#post("/sign", { ...shown, digest: contents.digest, awaited, key_views: this.#withMeasurements() });
        this.#edit(newDraft());
        this.#say("");
        this.#typing.end();
        study.readSince();
        if (next) {
          await (await this.#measurementList).save();
          sessionStorage.setItem(SIGNED_AND_NEXT, "1");
          return location.assign(next);
        }
      } catch (error) {
        this.#say(error);
      }
      this.#isSigning = false;
      await this.#reloadStudy().catch(() => {}); // it has the report now, or it may have changed
      await this.#load().catch((error) => this.#say(error));
      part("editor").disabled = false;
      part("list").querySelector("article:last-of-type")?.scrollIntoView({ block: "nearest" });
    });
  }
}
