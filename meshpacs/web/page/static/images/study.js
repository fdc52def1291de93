/** One study in the viewer: its series in the list, its presentation states and its key images. */

import { PresentationStates } from "./annotations.js";
import { items, meaning, ofFrame, referencesIn, text } from "./attributes.js";
import { keyOf } from "./frames.js";
import { namesText, titleAndDay } from "./labels.js";
import { offer } from "./placing.js";
import { gapsIn } from "./planes.js";
import { Thumbnail } from "./thumbnail.js";

const SLICED = ["CT", "MR", "PT"];
const SPLIT_UNOPENED = 600; // instances; the metadata of a longer series is loaded once it is opened
const MANIFESTS = ["113030", "113031"]; // titles of key object notes that list a whole study
const REJECTIONS = ["113001", "113037", "113038", "113039"];

/** Whether only its metadata tells the order and the positions of a series. */
const needsSplit = ({ kind, modality, normal, instances }) =>
  kind === "image" &&
  SLICED.includes(modality) &&
  (instances.some(({ frames }) => frames > 1) || (instances.length > 1 && !normal.length));

export class Study {
  /** As the node describes it. */
  contents = null;
  /** The entries of the list: the series of `contents` or their parts, with `key`, `frames` and `gaps`. */
  series = [];
  states = new PresentationStates();
  /** The `names` of its owners, and whether it `is_ours` alone; null while they are unknown. */
  owners = null;
  /** Why there is nothing to show. */
  problem = "";
  /** How many images a modality has announced, and not sent. */
  awaited = 0;
  /** How many images have a doubtful version that waits for staff, and is not shown. */
  waiting = 0;
  #known = null; // for each series, its images when the user began to read, or signed
  #hasBegun = false; // whether `#known` is that of a draft or a signing
  #old = new Set(); // the SOP Instance UIDs of the series, from when they had no new images
  #shown = new Set(); // the SOP Instance UIDs of the new images that a pane has shown
  #replaced = {}; // by SOP Instance UID, the version of each image that has replaced another
  #viewer;
  #list;
  #thumbnails = [];
  #documents = new Map(); // of the series that are split, by SOP Instance UID; null: unreadable
  #partsOf; // `split`, once it is loaded
  #requested = new Set(); // SOP Instance UIDs
  #notes = []; // {uid, frames, title, isRejection}: the images that key object notes name

  constructor(viewer, uid) {
    this.#viewer = viewer;
    this.uid = uid;
    this.#list = viewer.view.querySelector(".series").appendChild(document.createElement("section"));
    this.#list.append(...["h2", "div", "p"].map((name) => document.createElement(name)));
    this.#list.firstChild.textContent = viewer.texts.loading;
  }

  /** The label of its panes beside the opened study. Only an earlier study of its patient is a prior. */
  get label() {
    const { studies, samePatient, texts } = this.#viewer;
    const opened = studies[0].contents;
    if (this === studies[0] || !opened) return "";
    const isPrior = this.contents.moment <= opened.moment && samePatient.has(this.uid);
    return isPrior ? texts.prior : texts.comparison;
  }

  remove() {
    this.#list.remove();
  }

  /** Show what the study consists of, as the node describes it, or a newer description. `isLater`: the study was loaded before. */
  update(contents, isLater = false) {
    this.uid ||= contents.uid;
    this.contents = contents;
    if (this.#known) this.#replace(contents.replaced ?? {});
    this.#replaced = contents.replaced ?? {};
    if (!this.#known || !(isLater || this.#hasBegun)) {
      this.#known = Object.fromEntries(this.#counts.map(([uid, count]) => [uid, count - (contents.late?.[uid] ?? 0)]));
      this.#old.clear();
    }
    this.#noteOld();
    this.#list.firstChild.replaceChildren(...titleAndDay(contents));
    this.#arrange();
  }

  /** Load the images again whose version has changed, and count them as new. */
  #replace(versions) {
    const changed = new Set(Object.keys({ ...this.#replaced, ...versions }).filter((uid) => this.#replaced[uid] !== versions[uid]));
    if (!changed.size) return;
    this.#viewer.frames.drop(changed);
    for (const uid of changed) for (const set of [this.#old, this.#shown, this.#requested]) set.delete(uid);
    for (const [uid, count] of this.#counts) {
      const instances = this.contents.series.flatMap((series) => (series.uid === uid ? series.instances : []));
      this.#known[uid] = Math.min(this.#known[uid] ?? 0, count - instances.filter((each) => changed.has(each.uid)).length);
    }
  }

  /** The UID of each series that needs reading, with the number of its images. A replaced one counts twice, so a draft notices it. */
  get #counts() {
    const counts = new Map();
    for (const { uid, kind, modality, instances } of this.contents?.series ?? []) {
      const count = instances.length + instances.filter((each) => this.contents.replaced?.[each.uid]).length;
      if (["image", "video", "ecg"].includes(kind) && modality !== "XC") counts.set(uid, count + (counts.get(uid) ?? 0));
    }
    return [...counts];
  }

  /** For each series, how many images are new: no report covers them, or they came after the user had begun. */
  get arrived() {
    return new Map(this.#counts.map(([uid, count]) => [uid, count - (this.#known[uid] ?? 0)]).filter(([, count]) => count > 0));
  }

  #noteOld() {
    const { arrived } = this;
    for (const { uid, instances } of this.contents?.series ?? []) if (!arrived.has(uid)) for (const each of instances) this.#old.add(each.uid);
  }

  /** The frames of an entry that may be new. Reports and drafts only count a series' images, so that can be all. */
  #newIn({ frames }) {
    return frames.filter(({ instance }) => !this.#old.has(instance.uid));
  }

  /** {series, index} of the first new image that no pane has shown, for each entry that has one. */
  get unseen() {
    const isUnseen = ({ instance: { uid } }) => !this.#old.has(uid) && !this.#shown.has(uid);
    return this.series.map((series) => ({ series, index: series.frames.findIndex(isUnseen) })).filter(({ index }) => index >= 0);
  }

  /** Note what a pane shows. One new slice stands for the others of its stack, as a reader scrolls through them. */
  noteShown({ series, frame }) {
    const isDocument = series.kind !== "image";
    if (!isDocument && (!frame || this.#old.has(frame.instance.uid))) return;
    const isWhole = isDocument || series.normal.length || SLICED.includes(series.modality);
    for (const { instance } of isWhole ? this.#newIn(series) : [frame]) this.#shown.add(instance.uid);
  }

  /** For each series, how many of its images the user has had the chance to look at. A draft keeps that. */
  get seen() {
    const open = this.unseen.map(({ series }) => series.uid);
    return Object.fromEntries(this.#counts.map(([uid, count]) => [uid, open.includes(uid) ? (this.#known[uid] ?? 0) : count]));
  }

  /** Count images as new if they are not among those `seen`; without it, none is new. */
  readSince(seen = Object.fromEntries(this.#counts)) {
    [this.#known, this.#hasBegun, this.#old] = [seen, true, new Set()];
    this.#noteOld();
    this.#markNew();
    for (const picture of this.#viewer.pictures) if (picture.series?.study === this) this.noteShown(picture);
    this.#viewer.view.dispatchEvent(new Event("reading-changed"));
  }

  #markNew() {
    const { arrived } = this;
    for (const each of this.#thumbnails) {
      const { uid } = each.series;
      const isOld = arrived.has(uid) && !this.#newIn(each.series).length;
      each.markNew(isOld ? 0 : (this.contents?.late?.[uid] ?? arrived.get(uid)));
    }
  }

  /** Say why there is no picture. */
  fail(problem) {
    this.problem = problem;
    if (this.contents) this.note(problem);
    else this.#list.firstChild.textContent = "";
    this.#viewer.showStudy(this);
  }

  /** Show nothing of the study any more, and say why. */
  withdraw(problem) {
    [this.contents, this.series, this.#thumbnails] = [null, [], []];
    this.#list.children[1].replaceChildren();
    this.note("");
    this.fail(problem);
  }

  /** Write below the list which clinics may have more. */
  note(text) {
    this.#list.lastChild.textContent = text;
  }

  /** Use the presentation states, as the node has read them. */
  setStates(read) {
    this.states = new PresentationStates(read);
    this.#viewer.refresh(this);
  }

  setOwners(owners) {
    this.owners = owners;
    if (this.contents) this.#viewer.refresh(this);
  }

  /** The series that the page's address names, such as a new attachment. */
  get addressed() {
    return this.series.find(({ uid }) => `#${uid}` === location.hash);
  }

  /** The series that is shown first. */
  get main() {
    const main = this.contents.series[this.contents.main ?? 0];
    return this.addressed ?? this.series.find(({ instances }) => instances === main.instances);
  }

  /** Where an instance or one of its frames is: {series, index}; undefined if it is not listed. */
  find(uid, number) {
    for (const series of this.series) {
      const index = series.frames.findIndex((each) => each.instance.uid === uid && (!number || each.number === number));
      if (index >= 0) return { series, index };
    }
    return undefined;
  }

  /** The key object notes that name a frame. */
  notesOn({ instance, number }) {
    return this.#notes.filter(({ uid, frames }) => uid === instance.uid && (!frames.length || frames.includes(number)));
  }

  // ------------------------------------------------------------ the list

  #arrange() {
    const { frames, texts } = this.#viewer;
    this.series = this.contents.series.flatMap((series) => this.#entriesOf(series));
    const focused = this.#thumbnails.find(({ button }) => button === document.activeElement);
    this.#thumbnails = this.series.map((series) => {
      const thumbnail = new Thumbnail(series, frames, texts);
      thumbnail.button.addEventListener("click", ({ detail: clicks }) => {
        const picture = this.#viewer.choose({ series });
        if (clicks) picture.element.focus(); // after the mouse, keys are meant for the image
      });
      offer(thumbnail.button, (pane) => this.#viewer.choose({ series }, pane));
      return thumbnail;
    });
    this.#markNew();
    this.#list.children[1].replaceChildren(...this.#thumbnails.map(({ button }) => button));
    this.#thumbnails.find(({ series }) => series.key === focused?.series.key)?.button.focus();
    this.#viewer.showStudy(this);
  }

  #entriesOf(series) {
    const frames = series.instances.flatMap((instance) =>
      Array.from({ length: series.kind === "image" ? instance.frames : 1 }, (_, i) => ({
        instance: { study: this.uid, series: series.uid, uid: instance.uid },
        instanceNumber: instance.number,
        number: i + 1,
        isSingle: instance.frames === 1,
        isElsewhere: series.here === false,
        person: this.contents.people[instance.person],
        position: instance.position,
      })),
    );
    const entry = ({ names, normal, frames, nth }) => {
      const part = namesText(names, this.#viewer.texts);
      const key = [series.uid, series.kind, series.clip, part, nth].join();
      return { ...series, study: this, key, names, part, normal, frames, gaps: normal.length ? gapsIn(frames) : [] };
    };
    if (series.kind !== "image") {
      // A pane shows all documents of an entry below one name.
      const people = [...new Set(frames.map(({ person }) => person))];
      return people.map((one, nth) => entry({ names: [], normal: [], frames: frames.filter(({ person }) => person === one), nth }));
    }
    const documentOf = ({ instance }) => this.#documents.get(instance.uid);
    const read = frames.filter(documentOf).map((frame) => ({ ...frame, document: ofFrame(documentOf(frame), frame.number) }));
    if (!read.length) return [entry({ names: [], normal: needsSplit(series) ? [] : series.normal, frames })];
    // Late images join once their metadata is here.
    const unreadable = frames.filter((frame) => documentOf(frame) === null);
    const rest = unreadable.length ? [{ names: [["unreadable", ""]], normal: [], frames: unreadable }] : [];
    return [...this.#partsOf(read), ...rest].map(entry);
  }

  /** Mark the series that the panes show. */
  showChosen(shown) {
    for (const { button, series } of this.#thumbnails) button.setAttribute("aria-pressed", shown.includes(series));
  }

  showLoaded(key) {
    for (const thumbnail of this.#thumbnails) if (thumbnail.frame && keyOf(thumbnail.frame) === key) thumbnail.show();
  }

  // ------------------------------------------------------------ after the first picture

  /** Load thumbnails, and the metadata that splits series, marks key images or belongs to those `shown`. */
  prepare(shown) {
    for (const thumbnail of this.#thumbnails) thumbnail.load();
    for (const series of this.contents.series) {
      const isShown = shown.some(({ instances }) => instances === series.instances);
      const comesWithFrames = series.here === false && series.instances.every(({ frames }) => frames === 1);
      if (isShown && series.kind === "image" && series.instances.length > 1 && !comesWithFrames) {
        this.#viewer.frames.source.prepare({ study: this.uid, series: series.uid });
      }
      const wasSplit = series.instances.some(({ uid }) => this.#requested.has(uid));
      const isSplit = needsSplit(series) && (isShown || series.instances.length <= SPLIT_UNOPENED);
      if (series.modality === "KO") this.#readNotes(series);
      else if (isSplit || wasSplit) this.#split(series);
    }
  }

  /** The metadata that was not requested yet, by SOP Instance UID. */
  async #read(series) {
    const { source } = this.#viewer.frames;
    const uids = series.instances.map(({ uid }) => uid).filter((uid) => !this.#requested.has(uid));
    for (const uid of uids) this.#requested.add(uid);
    const place = { study: this.uid, series: series.uid };
    if (uids.length > 1) await source.describe(place);
    const documents = new Map();
    for (const uid of uids) documents.set(uid, await source.metadata({ ...place, uid }).catch(() => null));
    return documents;
  }

  async #split(series) {
    const [documents, { split }] = await Promise.all([this.#read(series), import("./dimensions.js")]);
    this.#partsOf = split;
    for (const each of documents) this.#documents.set(...each);
    if (documents.size && this.contents) this.#arrange();
  }

  async #readNotes(series) {
    const documents = await this.#read(series);
    for (const note of documents.values()) {
      const title = items(note, "0040A043")[0];
      const code = text(title, "00080100");
      const said = { title: meaning(title), isRejection: REJECTIONS.includes(code) };
      if (MANIFESTS.includes(code)) continue;
      this.#notes.push(...items(note, "0040A730").flatMap(referencesIn).map((each) => ({ ...each, ...said })));
    }
    if (documents.size) this.#viewer.refresh(this);
  }
}
