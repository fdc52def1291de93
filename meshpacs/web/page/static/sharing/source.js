/** Where the images of a shared study come from: its leaves, and requests to the clinic. */

import { DicomWebSource, request } from "../images/source.js";
import { lines } from "../images/lines.js";
import { readContent } from "./leaves.js";

/** What the clinic says about each image, requested for one alone or for a whole series. */
class Descriptions {
  #load;
  #found = new Map();
  #series = new Map();

  /** `load` is an async generator of [UID, description] for a series, or for one of its images. */
  constructor(load) {
    this.#load = load;
  }

  /** A promise of the description of one image. It does not wait for those of others. */
  get({ series, uid }) {
    if (!this.#found.has(uid)) {
      const one = async () => {
        for await (const [, description] of this.#load(series, uid)) return description;
        throw new Error("The clinic no longer has this image.");
      };
      const loading = one();
      this.#found.set(uid, loading);
      loading.catch(() => this.#found.delete(uid));
    }
    return this.#found.get(uid);
  }

  /** The descriptions of a series, as far as they are known. */
  known(series) {
    return this.#series.get(series)?.found ?? [];
  }

  /** Let the series be loaded again. */
  renew() {
    this.#series.clear();
  }

  /** Load those of a whole series, once. */
  loadSeries(series) {
    if (!this.#series.has(series)) {
      const found = [];
      const all = async () => {
        for await (const [uid, description] of this.#load(series)) {
          found.push(description);
          this.#found.set(uid, Promise.resolve(description));
        }
      };
      this.#series.set(series, { found, loading: all().catch(() => {}) }); // images ask on their own
    }
    return this.#series.get(series).loading;
  }
}

const AHEAD = 1; // frames that are wanted at once, if others load the study at the same time

/** Has the methods of `DicomWebSource`. */
export class SharedSource {
  #request;
  #leaves;
  #manifests;
  #dicomweb;
  #metadata = new Descriptions((...wanted) => this.#loadMetadata(...wanted));
  #stored = new Descriptions((...wanted) => this.#loadStored(...wanted));
  #isComplete = false;
  #order = []; // series, the one that is looked at first

  /** `send` is used in the place of `fetch`. */
  constructor(send, leaves, manifests) {
    this.#request = (...what) => request(send, ...what);
    this.#leaves = leaves;
    this.#manifests = manifests;
    this.#dicomweb = new DicomWebSource("/dicomweb", send);
  }

  async *#linesOf(series, what, uid, decompress = (body) => body) {
    const address = `/series/${series}/${what}${uid ? `?instance=${uid}` : ""}`;
    yield* lines(decompress((await this.#request(address, "*/*")).body));
  }

  /** What images say. Each line has a UID, a tab and DICOM JSON (PROTOCOL 9.5). */
  async *#loadMetadata(series, uid) {
    const decompress = (body) => body.pipeThrough(new DecompressionStream("deflate"));
    for await (const line of this.#linesOf(series, "metadata", uid, decompress)) {
      const [found, document] = line.split("\t", 2);
      yield [found, JSON.parse(document)];
    }
  }

  /** How images are stored: {content, syntax, frames}. `frames` is null if they are requested. */
  async *#loadStored(series, uid) {
    for await (const line of this.#linesOf(series, "instances", uid)) {
      const { frames, syntax, ...described } = JSON.parse(line);
      const content = frames && (await readContent(described));
      yield [described.uid, { content, syntax, frames }];
    }
  }

  /** Load the metadata of a whole series, which is looked at by now. */
  prepare({ series }) {
    this.#order = [series, ...this.#order.filter((each) => each !== series)];
    this.#metadata.loadSeries(series);
    this.#stored.loadSeries(series);
  }

  describe({ series }) {
    return this.#metadata.loadSeries(series);
  }

  /** The series may have more instances now. */
  renew() {
    for (const each of [this.#metadata, this.#stored, this.#manifests]) each.renew();
  }

  /** Load all images of these series. `onProgress` is called with the part that is here. */
  async loadAhead(series, onProgress) {
    this.#order = [...new Set([...this.#order, ...series])];
    for (const each of this.#order) await this.#stored.loadSeries(each);
    for (const each of this.#order) this.#metadata.loadSeries(each); // the clinic may go away
    const contents = () =>
      this.#order
        .flatMap((each) => this.#stored.known(each).map(({ content }) => content))
        .filter(Boolean);
    const total = contents().reduce((sum, { size }) => sum + size, 0);
    const show = () => onProgress(total ? this.#leaves.bytes / total : 1);
    this.#leaves.onMore = show;
    show();
    await this.#leaves.loadAhead(contents);
    this.#isComplete = true;
  }

  /**
   * How many frames around the shown one are decoded. While several browsers load a study, each first
   * loads different images.
   */
  get ahead() {
    return this.#leaves.isShared && !this.#isComplete ? AHEAD : undefined;
  }

  metadata(instance) {
    return this.#metadata.get(instance);
  }

  async frame(instance, number, signal) {
    const checking = this.#manifests.check(instance, this.#stored.get(instance));
    const [frame] = await Promise.all([this.#loadFrame(instance, number, signal), checking]);
    return frame;
  }

  async #loadFrame(instance, number, signal) {
    const { content, syntax, frames } = await this.#stored.get(instance);
    if (!frames?.[number - 1]) return this.#dicomweb.frame(instance, number, signal);
    const places = frames[number - 1]; // position and length of each piece
    const pieces = [];
    for (let i = 0; i < places.length; i += 2) {
      pieces.push(this.#leaves.read(content, places[i], places[i + 1], signal));
    }
    const [data, ...more] = await Promise.all(pieces);
    return { data: more.length ? await new Blob([data, ...more]).arrayBuffer() : data, syntax };
  }

  value(instance, name, count) {
    return this.#dicomweb.value(instance, name, count);
  }

  async video(instance) {
    await this.#manifests.check(instance, {}); // it has no leaves that could be verified
    const { data } = await this.#dicomweb.frame(instance, 1);
    return URL.createObjectURL(new Blob([data]));
  }
}
