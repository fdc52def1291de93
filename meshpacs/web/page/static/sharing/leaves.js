/**
 * The bytes of a study's images. They are divided into leaves of 1 MiB, each of which is verified
 * (PROTOCOL 9.1), so that it does not matter who sends it.
 */

import { hex } from "./handshake.js";
import { LeafStore } from "./leaf_store.js";

const LEAF_BYTES = 1024 * 1024;

// Leaves that are loaded at the same time before anybody looks at them. Without other browsers, all
// come from the clinic.
const FROM_CLINIC = 2;
const FROM_BROWSERS = 3;

// After these times a leaf of another browser is requested from the clinic, if that can be reached.
const SLOW_MS = 20_000;
const SLOW_URGENT_MS = 1000; // somebody looks at it
const QUIET_MS = 200; // decoding takes a moment, after which more may be looked at

// The clinic also sends what other browsers have if its last leaf came so many times as fast as
// theirs. After this time without one, it may have become faster.
const MUCH_FASTER = 3;
const OUTDATED_MS = 30_000;

const CONNECTING_MS = 5000; // the time in which other browsers connect

const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
const sha256 = async (data) => new Uint8Array(await crypto.subtle.digest("SHA-256", data));

/**
 * A content {root, size, digests}, of its root and the digests of its leaves in base64.
 *
 * It fails if they do not belong together.
 */
export async function readContent({ root, size, leaves }) {
  const digests = Uint8Array.from(atob(leaves), (letter) => letter.charCodeAt(0));
  const label = new TextEncoder().encode("meshpacs/content/1");
  const described = new Uint8Array(label.length + 8 + digests.length);
  described.set(label);
  new DataView(described.buffer).setBigUint64(label.length, BigInt(size));
  described.set(digests, label.length + 8);
  if (hex(await sha256(described)) !== root) throw new Error("The image's digests are wrong.");
  return { root, size, digests };
}

/** The number of leaves of a content. */
const countOf = ({ digests }) => digests.length / 32;

const nameOf = ({ root }, index) => `${root}/${index}`;

/**
 * The leaf that is loaded next, from the clinic or from other browsers, before anybody looks at it.
 *
 * `missing` are leaves with their `name`. `browsers` have the names that they have (`has`) and that
 * they are loading from the clinic (`loads`). The rarest leaf comes first. Of several, one is taken
 * at random, so that browsers ask the clinic for different ones. It sends what a browser has only
 * if it is much faster than browsers.
 */
export function chooseLeaf(missing, browsers, isFromClinic, isClinicFaster) {
  let rarest = [];
  let fewest = Infinity;
  for (const leaf of missing) {
    const holders = browsers.filter(({ has }) => has.has(leaf.name)).length;
    const isLoaded = browsers.some(({ loads }) => loads.includes(leaf.name));
    if (isFromClinic ? isLoaded || (holders && !isClinicFaster) : !holders) continue;
    if (holders < fewest) [rarest, fewest] = [[], holders];
    if (holders === fewest) rarest.push(leaf);
  }
  return rarest[Math.floor(Math.random() * rarest.length)];
}

export class Leaves {
  /** Called when more bytes are here. */
  onMore = () => {};
  #clinic;
  #isAway = false;
  #atClinic = new Map(); // AbortControllers of requests to the clinic, by the name of their leaf
  #browsers = new Set();
  #connectingUntil = 0;
  #browserMs = Infinity; // the time that the last leaf of another browser has taken
  #clinicMs = 0;
  #clinicSent = 0; // when the last leaf of the clinic had arrived
  #here = new LeafStore();
  #whole = new Set(); // roots of contents of which no leaf is missing
  #loading = new Map();
  #failed = new Set();
  #urgent = 0; // leaves that somebody looks at and that are not here
  #lastUrgent = -Infinity;
  #ahead = new Set(); // AbortControllers of the leaves that nobody looks at

  /** `clinic` is a function (root, index, signal) that returns a leaf's bytes. */
  constructor(clinic) {
    this.#clinic = clinic;
  }

  /** Whether the clinic cannot be reached. Requests to it wait, unless another browser has the leaf. */
  set isAway(isAway) {
    this.#isAway = isAway;
    this.noteMore();
  }

  /**
   * Load leaves also from another browser: `load` is a function like that of the clinic, `has` a
   * Set of names, `loads` the names that it is loading from the clinic. `tell` takes what this
   * browser has.
   */
  addBrowser(browser) {
    this.#browsers.add(browser);
  }

  removeBrowser(browser) {
    this.#browsers.delete(browser);
  }

  /** Other browsers may have more leaves: take from them what the clinic cannot send now. */
  noteMore() {
    if (!this.#isAway) return;
    const isHeld = (name) => [...this.#browsers].some(({ has }) => has.has(name));
    for (const [name, abort] of this.#atClinic) if (isHeld(name)) abort.abort();
  }

  /** Bytes that are here. */
  get bytes() {
    return this.#here.bytes;
  }

  /** The names of all leaves that are here. */
  get names() {
    return this.#here.names;
  }

  /** The bytes of a leaf that is here; else null. */
  async find(name) {
    return this.#here.has(name) ? this.#here.read(name) : null;
  }

  /** Note whether other browsers may be there, which will connect to this one. */
  expectBrowsers(areExpected) {
    this.#connectingUntil = areExpected ? performance.now() + CONNECTING_MS : 0;
  }

  /** Whether other browsers load them, too, or may do so soon. */
  get isShared() {
    return this.#browsers.size > 0 || performance.now() < this.#connectingUntil;
  }

  /** Whether leaves come much faster from the clinic than from other browsers, as far as is known. */
  get #isClinicFaster() {
    const isOutdated = performance.now() > this.#clinicSent + OUTDATED_MS;
    return !this.#isAway && (isOutdated || MUCH_FASTER * this.#clinicMs < this.#browserMs);
  }

  #tell(what) {
    for (const browser of this.#browsers) browser.tell(what);
  }

  /** The bytes of a content from `start` on. They are loaded before all that nobody looks at. */
  async read(content, start, length, signal) {
    const first = Math.floor(start / LEAF_BYTES);
    const after = Math.ceil((start + length) / LEAF_BYTES);
    const indexes = Array.from({ length: after - first }, (_, i) => first + i);
    const areHere = indexes.every((index) => this.#here.has(nameOf(content, index)));
    const areMissing = indexes.some((index) => this.#isMissing(nameOf(content, index)));
    const parts = indexes.map(async (index) => {
      const [from, to] = [start, start + length].map((place) => place - index * LEAF_BYTES);
      const name = nameOf(content, index);
      if (this.#here.has(name)) return this.#here.read(name, Math.max(from, 0), to);
      const data = await this.#get(content, index, { signal, isUrgent: true });
      return data.slice(Math.max(from, 0), to);
    });
    if (areMissing) for (const abort of this.#ahead) abort.abort();
    if (!areHere) this.#urgent += 1;
    try {
      const found = await Promise.all(parts);
      if (found.length === 1) return found[0];
      const data = new Uint8Array(length); // a Blob needs space, of which there may be none
      let at = 0;
      for (const part of found) {
        data.set(new Uint8Array(part), at);
        at += part.byteLength;
      }
      return data.buffer;
    } finally {
      if (!areHere) [this.#urgent, this.#lastUrgent] = [this.#urgent - 1, performance.now()];
    }
  }

  /**
   * Load all leaves whenever nobody waits for others. `contents` returns all contents, the most
   * important first; their order can change.
   */
  async loadAhead(contents) {
    const load = async (isFromClinic) => {
      while (!this.#here.isFull) {
        const { isShared } = this;
        const missing = this.#missing(contents(), isShared ? Infinity : 1);
        if (!missing.length && !this.#loading.size) return;
        const isQuiet = !this.#urgent && performance.now() - this.#lastUrgent >= QUIET_MS;
        // Without the clinic, somebody may look at an image that nobody has.
        const next =
          (isQuiet || this.#isAway) &&
          chooseLeaf(
            missing,
            [...this.#browsers],
            isFromClinic || !isShared,
            this.#isClinicFaster,
          );
        if (next) await this.#getAhead(next.content, next.index, isFromClinic);
        else await sleep(QUIET_MS);
      }
    };
    const areFromClinic = [...Array(FROM_CLINIC).fill(true), ...Array(FROM_BROWSERS).fill(false)];
    await Promise.all(areFromClinic.map(load));
  }

  async #getAhead(content, index, isFromClinic) {
    const abort = new AbortController();
    this.#ahead.add(abort);
    const getting = this.#get(content, index, { signal: abort.signal, isFromClinic });
    const { kept } = this.#loading.get(nameOf(content, index));
    await getting.catch(() => {}); // it is put off, or left out
    await kept; // the disk may be slower than the line
    this.#ahead.delete(abort);
  }

  /** Up to `most` leaves that are neither here nor being loaded, in the order of the contents. */
  #missing(contents, most) {
    const missing = [];
    for (const content of contents) {
      if (this.#whole.has(content.root)) continue;
      let isWhole = true;
      for (let index = 0; index < countOf(content); index++) {
        const name = nameOf(content, index);
        isWhole &&= this.#here.has(name);
        if (this.#isMissing(name)) missing.push({ content, index, name });
      }
      if (isWhole) this.#whole.add(content.root);
      if (missing.length >= most) break;
    }
    return missing.slice(0, most);
  }

  #isMissing(name) {
    return !this.#here.has(name) && !this.#loading.has(name) && !this.#failed.has(name);
  }

  /** One leaf. Several that wait for it share one request, which ends with the last. */
  async #get(content, index, { signal, isUrgent = false, isFromClinic = false }) {
    signal?.throwIfAborted();
    const name = nameOf(content, index);
    if (!this.#loading.has(name)) this.#begin(content, index, name, isFromClinic);
    const load = this.#loading.get(name);
    load.waiting += 1;
    load.isUrgent ||= isUrgent;
    return new Promise((resolve, reject) => {
      load.leaf.then(resolve, reject);
      signal?.addEventListener("abort", () => {
        reject(signal.reason);
        load.waiting -= 1;
        if (load.waiting || this.#loading.get(name) !== load) return;
        this.#loading.delete(name);
        load.abort.abort();
      });
    });
  }

  #begin(content, index, name, isFromClinic) {
    const abort = new AbortController();
    const load = { abort, waiting: 0, isUrgent: false, isFromClinic };
    load.leaf = this.#load(content, index, load);
    this.#loading.set(name, load);
    load.kept = load.leaf
      .then(
        (data) => this.#keep(name, data),
        () => abort.signal.aborted || this.#failed.add(name),
      )
      .finally(() => this.#loading.get(name) === load && this.#loading.delete(name));
  }

  /**
   * Load a leaf from a browser that has it, or else from the clinic, which is asked twice; or first
   * from the clinic. A browser that sends a wrong one is not asked again.
   */
  async #load({ root, digests }, index, load) {
    const { signal } = load.abort;
    const name = `${root}/${index}`;
    const digest = digests.subarray(32 * index, 32 * index + 32);
    const tried = new Set(load.isFromClinic ? this.#browsers : []);
    let problem;
    for (let asked = 0; asked < 2; ) {
      const holders = [...this.#browsers].filter((each) => each.has.has(name) && !tried.has(each));
      const browser = holders[Math.floor(Math.random() * holders.length)];
      const abort = new AbortController();
      const stop = () => abort.abort(signal.reason);
      signal.addEventListener("abort", stop);
      const began = performance.now();
      const check = () => {
        const limit = load.isUrgent ? SLOW_URGENT_MS : SLOW_MS;
        if (!this.#isAway && performance.now() - began > limit) abort.abort();
      };
      const timer = browser && setInterval(check, QUIET_MS);
      if (browser) tried.add(browser);
      else {
        this.#atClinic.set(name, abort);
        this.#tell({ loads: [...this.#atClinic.keys()] }); // so that they ask for something else
      }
      try {
        const data = await (browser ? browser.load : this.#clinic)(root, index, abort.signal);
        if (!browser) {
          this.#clinicSent = performance.now();
          this.#clinicMs = this.#clinicSent - began;
        }
        if (hex(await sha256(data)) === hex(digest)) return data;
        problem = new Error("A part of the image was changed in transit.");
        if (browser) this.removeBrowser(browser);
        else asked += 1;
      } catch (error) {
        if (signal.aborted) throw error;
        if (browser) {
          if (!this.#isAway) for (const each of holders) tried.add(each); // the clinic is next
        } else {
          tried.clear(); // another browser may have it
          if (!abort.signal.aborted) [problem, asked] = [error, asked + 1];
        }
      } finally {
        if (browser && !signal.aborted) this.#browserMs = performance.now() - began;
        clearInterval(timer);
        signal.removeEventListener("abort", stop);
        if (!browser) this.#atClinic.delete(name);
      }
    }
    throw problem;
  }

  async #keep(name, data) {
    const added = this.#here.add(name, data);
    if (this.#here.has(name)) {
      this.#failed.delete(name);
      this.#tell({ has: [name], loads: [...this.#atClinic.keys()] });
      this.onMore();
    }
    await added;
  }
}
