/** Loads and decodes frames: those that are shown first, then the ones around them. */

import * as attributes from "./attributes.js";
import { decoder } from "./decoder.js";

const MEMORY_BYTES = 300e6;
const AHEAD_BYTES = 0.8 * MEMORY_BYTES; // the rest is for what is being decoded
const REQUESTS = 4; // browsers allow six for one host, and the page needs some
const AHEAD = 200;
const NEIGHBOURS = 4; // frames around the shown one that come before thumbnails
const VIDEO = /^1\.2\.840\.10008\.1\.2\.4\.10[0-8](\.1)?$/;
const PALETTE = ["00281201", "00281202", "00281203", "00281221", "00281222", "00281223"];

const keyOf = ({ instance, number }) => `${instance.uid}/${number}`;

/** All frames of the page. A frame is named by {instance, number}. */
export class Frames {
  source;
  #loaded = new Map();
  #arrived = new Set();
  #bytes = 0;
  #running = new Map();
  #wanted = new Map(); // by who wants them, in the order of importance
  #later = new Map(); // single frames, by their key
  #listeners = new Set();

  constructor(source) {
    this.source = source;
  }

  /** Call a function with (key, frame or error) whenever a frame has been loaded. Returns the function that ends this. */
  onLoaded(listener) {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  /** The frame if it is loaded: {pixels, samples, format, look, document}, {isVideo} or {error}. */
  get(frame) {
    return this.#loaded.get(keyOf(frame));
  }

  /** Load the frame at an index of a stack, then those around it. `who` replaces its last wish. */
  want(who, stack, index) {
    const order = [stack[index]];
    for (let step = 1; step < AHEAD; step++) {
      if (stack[index + step]) order.push(stack[index + step]);
      if (stack[index - step]) order.push(stack[index - step]);
    }
    this.#wanted.set(who, order);
    if (this.get(stack[index])?.error) this.#loaded.delete(keyOf(stack[index])); // try again
    const near = new Set(
      [...this.#wanted.values()].flatMap((each) => each.slice(0, 12).map(keyOf)),
    );
    for (const [key, { abort }] of this.#running) if (!near.has(key)) abort.abort();
    this.#loadNext();
  }

  /** Drop the wish of a picture that shows no images any more. */
  forget(who) {
    this.#wanted.delete(who);
    this.#loadNext();
  }

  /** Forget all that was loaded of some instances, as other versions have replaced them. */
  drop(uids) {
    const isDropped = (key) => uids.has(key.split("/")[0]);
    this.source.drop(uids);
    for (const key of [...this.#loaded.keys()].filter(isDropped)) {
      this.#bytes -= this.#loaded.get(key).pixels?.byteLength ?? 0;
      this.#loaded.delete(key);
    }
    for (const [key, request] of this.#running) request.isOutdated ||= isDropped(key);
  }

  /** Whether a frame has arrived, even if there was no memory to keep it. */
  hasArrived(frame) {
    return this.#arrived.has(keyOf(frame));
  }

  /** Load a single frame after what is looked at and its neighbours, such as for a thumbnail. */
  wantLater(frame) {
    this.#later.set(keyOf(frame), frame);
    this.#loadNext();
  }

  /** The wanted frames, and of those around them the first `ahead`. */
  *#byImportance(ahead = AHEAD * 2) {
    const wishes = [...this.#wanted.values()];
    function* steps(first, last) {
      for (let step = first; step <= last && wishes.some((wish) => step < wish.length); step++) {
        for (const wish of wishes) if (step < wish.length) yield wish[step];
      }
    }
    yield* steps(0, Math.min(NEIGHBOURS, ahead));
    yield* this.#later.values();
    yield* steps(NEIGHBOURS + 1, ahead);
  }

  #loadNext() {
    let bytes = 0;
    let shown = this.#wanted.size;
    for (const frame of this.#byImportance(this.source.ahead)) {
      const isShown = shown > 0;
      // What is looked at has the whole line.
      if (shown-- === 0 && [...this.#wanted.values()].some(([first]) => !this.get(first))) return;
      // Others may wait for a clinic that is away.
      if ((!isShown && this.#running.size >= REQUESTS) || bytes > AHEAD_BYTES) return;
      const key = keyOf(frame);
      const loaded = this.#loaded.get(key);
      bytes += loaded?.pixels?.byteLength ?? 0;
      if (loaded || this.#running.has(key)) continue;
      const abort = new AbortController();
      this.#running.set(key, { abort });
      this.#load(frame, abort.signal)
        .catch((error) => (abort.signal.aborted ? null : this.#failure(frame, error)))
        .then((result) => {
          const { isOutdated } = this.#running.get(key);
          this.#running.delete(key);
          if (result && !isOutdated) this.#keep(key, result);
          this.#loadNext();
        });
    }
  }

  async #load(frame, signal) {
    // Several frames can be a video, which is not loaded before somebody plays it.
    const requested = frame.isSingle && this.source.frame(frame.instance, frame.number, signal);
    if (frame.isElsewhere) await requested; // then the node has its metadata without asking others
    const [document] = await Promise.all([this.source.metadata(frame.instance), requested]);
    if (VIDEO.test(attributes.text(document, "00083002"))) return { isVideo: true, document };
    const { data, syntax } =
      (await requested) || (await this.source.frame(frame.instance, frame.number, signal));
    const own = attributes.ofFrame(document, frame.number);
    const format = attributes.pixelFormat(own);
    const look = { modality: attributes.modality(own), padding: attributes.padding(own), shutter: attributes.shutter(own) };
    // A supplemental palette colours only the values from its first one on (PS3.3 C.8.16.2.1.1.1).
    const isSupplemented = format.photometric === "MONOCHROME2" && /^(COLOR|MIXED)$/.test(attributes.text(own, "00089205"));
    if (isSupplemented || format.photometric === "PALETTE COLOR") {
      look[isSupplemented ? "supplement" : "palette"] = attributes.palette(await this.#withPalette(frame.instance, own));
    }
    const decoded = await decoder.decode(data, syntax, format);
    const overlays = await this.#overlays(frame, own);
    return { ...decoded, format, look, overlays, document: own, isLossy: attributes.isLossy(own, syntax) };
  }

  /** The result for a frame that could not be loaded. The node's words for missing pixels are for programs. */
  async #failure(frame, error) {
    const isRefused = error.status >= 400 && error.status < 500;
    const document = isRefused && (await this.source.metadata(frame.instance).catch(() => null));
    if (document && !attributes.hasPixels(document)) error.reason = "no_picture";
    return { error };
  }

  /** The overlays of a frame with their bytes; null for each that is not drawn, or not available. */
  #overlays(frame, document) {
    const load = async (overlay) => {
      const inline = attributes.inlineBytes(document[overlay.tag]);
      const bytes = inline ?? new Uint8Array(await this.source.value(frame.instance, overlay.tag));
      return { ...overlay, bytes };
    };
    const found = attributes.overlays(document, frame.number);
    return Promise.all(found.map((overlay) => overlay && load(overlay).catch(() => null)));
  }

  /** The attributes with long palettes, which metadata leave out. */
  async #withPalette(instance, document) {
    const complete = { ...document };
    for (const tag of PALETTE.filter((each) => document[each]?.BulkDataURI)) {
      const bytes = new Uint8Array(await this.source.value(instance, tag));
      let binary = "";
      for (const byte of bytes) binary += String.fromCharCode(byte);
      complete[tag] = { vr: "OW", InlineBinary: btoa(binary) };
    }
    return complete;
  }

  #keep(key, result) {
    this.#loaded.set(key, result);
    if (!result.error) this.#arrived.add(key);
    this.#later.delete(key);
    this.#bytes += result.pixels?.byteLength ?? 0;
    if (this.#bytes > MEMORY_BYTES) this.#forgetLeastImportant();
    for (const listener of this.#listeners) listener(key, result);
  }

  #forgetLeastImportant() {
    const rank = new Map([...this.#byImportance()].reverse().map((frame, i) => [keyOf(frame), i]));
    const order = [...this.#loaded.keys()].sort(
      (a, b) => (rank.get(a) ?? -1) - (rank.get(b) ?? -1),
    );
    for (const key of order.slice(0, order.length - this.#wanted.size)) {
      if (this.#bytes <= MEMORY_BYTES) return;
      this.#bytes -= this.#loaded.get(key).pixels?.byteLength ?? 0;
      this.#loaded.delete(key);
    }
  }
}

export { keyOf };
