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
  /** Why there is nothing to show. */
  problem = "";
  /** For each series, by its UID, how many images have arrived since the study was opened or signed. */
  arrived = new Map();
  /** The UIDs of those series if no pane has shown them since. */
  unseen = new Set();
  /** How many images a modality has announced, and not sent. */
  awaited = 0;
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

  remove() {
    this.#list.remove();
  }

  /** Show what the study consists of, as the node describes it, or a newer description. */
  update(contents) {
    this.uid ||= contents.uid;
    this.contents = contents;
    this.#list.firstChild.replaceChildren(...titleAndDay(contents));
    this.#arrange();
  }

  /** Note the images that a newer description has, too. */
  noteArrivals(contents) {
    const known = new Set(this.contents?.series.flatMap(({ instances }) => instances.map(({ uid }) => uid)));
    for (const { uid, kind, modality, instances } of known.size ? contents.series : []) {
      const count = instances.filter((each) => !known.has(each.uid)).length;
      if (!count || !["image", "video", "ecg"].includes(kind) || modality === "XC") continue;
      this.arrived.set(uid, count + (this.arrived.get(uid) ?? 0));
      this.unseen.add(uid);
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
      thumbnail.markNew(this.contents.late?.[series.uid] ?? this.arrived.get(series.uid));
      thumbnail.button.addEventListener("click", ({ detail: clicks }) => {
        const picture = this.#viewer.choose({ series });
        if (clicks) picture.element.focus(); // after the mouse, keys are meant for the image
      });
      offer(thumbnail.button, (pane) => this.#viewer.choose({ series }, pane));
      return thumbnail;
    });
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
    for (const { uid } of shown) this.unseen.delete(uid);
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
