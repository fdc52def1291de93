/**
 * Where frames come from: DICOMweb.
 *
 * The rest of the viewer uses only the methods `metadata`, `frame`, `value`, `video`, `describe` and
 * `prepare`, so that another source can take its place. An instance is {study, series, uid}.
 */

const ANY_SYNTAX = "application/octet-stream; transfer-syntax=*";

export class RequestError extends Error {
  constructor(status, { what = "", mend = "" } = {}) {
    super(`${what} ${mend}`.trim() || `HTTP ${status}`);
    this.status = status;
  }
}

/** A successful response. `send` is `fetch`, or a function like it. */
export async function request(send, address, accept, signal, headers = {}) {
  const response = await send(address, { headers: { Accept: accept, ...headers }, signal });
  if (response.ok) return response;
  throw new RequestError(response.status, await response.json().catch(() => ({})));
}

const FAST_BYTES_PER_MS = 20_000; // from here on, compressing takes about as long as it saves
const USUAL_RATIO = 2.5;
const MEASURED_BYTES = 100_000; // smaller responses say little about the bandwidth
const MEASURED_RESPONSES = 5;

/** Loads images, compressed unless most of the last ones have shown that the connection is fast. */
export class ImageLoader {
  #request;
  #wereFast = [];

  /** `send` is `fetch`, or a function like it. */
  constructor(send) {
    this.#request = (...what) => request(send, ...what);
  }

  /** The `data` and the `headers` of a successful response. */
  async load(address, accept, signal) {
    const isFast = 2 * this.#wereFast.filter(Boolean).length > this.#wereFast.length;
    const prefer = isFast ? {} : { Prefer: "compressed" };
    const response = await this.#request(address, accept, signal, prefer);
    const began = performance.now();
    const data = await response.arrayBuffer();
    if (data.byteLength >= MEASURED_BYTES) {
      const sent = data.byteLength / (response.headers.has("Content-Encoding") ? USUAL_RATIO : 1);
      const wasFast = sent > FAST_BYTES_PER_MS * (performance.now() - began);
      this.#wereFast = [...this.#wereFast, wasFast].slice(-MEASURED_RESPONSES);
    }
    return { data, headers: response.headers };
  }
}

export class DicomWebSource {
  #root;
  #images;
  #request;
  #documents = new Map();
  #series = new Map();
  #anticipated = new Map(); // by SOP Instance UID
  #hasBegun = false;

  /** `root` is the address of DICOMweb. `send` is used in the place of `fetch`. */
  constructor(root, send = (...request) => fetch(...request)) {
    this.#root = root;
    this.#images = new ImageLoader(send);
    this.#request = (...what) => request(send, ...what);
  }

  #seriesAddress({ study, series }) {
    return `${this.#root}/studies/${study}/series/${series}`;
  }

  #address(instance) {
    return `${this.#seriesAddress(instance)}/instances/${instance.uid}`;
  }

  /** A series is looked at. */
  prepare(instance) {
    this.describe(instance);
  }

  /** The series may have more instances now. */
  renew() {
    this.#series.clear();
  }

  /** Forget the instances with these SOP Instance UIDs, as other versions have replaced them. */
  drop(uids) {
    this.renew();
    for (const uid of uids) {
      this.#documents.delete(uid);
      this.#anticipated.delete(uid);
    }
  }

  /** Load the metadata of a whole series at once. */
  async describe(instance) {
    const address = this.#seriesAddress(instance);
    if (this.#series.has(address)) return this.#series.get(address);
    const load = async () => {
      const response = await this.#request(`${address}/metadata`, "application/dicom+json");
      for (const document of await response.json()) {
        const uid = document["00080018"]?.Value?.[0];
        if (!this.#documents.has(uid)) this.#documents.set(uid, document);
      }
    };
    this.#series.set(address, load().catch(() => {})); // each image then asks for its own
    return this.#series.get(address);
  }

  /** The attributes of an instance as DICOM JSON. */
  async metadata(instance) {
    const known = this.#documents.get(instance.uid);
    if (known) return known;
    await this.#series.get(this.#seriesAddress(instance));
    if (!this.#documents.has(instance.uid)) {
      const load = async () => {
        const address = `${this.#address(instance)}/metadata`;
        const [document] = await (await this.#request(address, "application/dicom+json")).json();
        return document;
      };
      const loading = load();
      this.#documents.set(instance.uid, loading);
      loading.catch(() => this.#documents.delete(instance.uid));
    }
    return this.#documents.get(instance.uid);
  }

  /** Begin to load the image that the node has named as the first, and its metadata. */
  anticipate(instance) {
    if (!this.#hasBegun) this.#anticipated.set(instance.uid, this.frame(instance, 1).catch(() => null));
    this.metadata(instance).catch(() => {});
  }

  /** One frame as it is stored: {data, syntax}. The first is 1. */
  async frame(instance, number, signal) {
    this.#hasBegun = true;
    const anticipated = this.#anticipated.get(instance.uid);
    const frame = this.#anticipated.delete(instance.uid) && (await anticipated);
    if (frame) return frame;
    const address = `${this.#address(instance)}/frames/${number}`;
    const { data, headers } = await this.#images.load(address, ANY_SYNTAX, signal);
    const type = headers.get("Content-Type") ?? "";
    const syntax = /transfer-syntax=([0-9.]+)/.exec(type)?.[1] ?? "1.2.840.10008.1.2.1";
    return { data, syntax };
  }

  /** The bytes of an attribute that the metadata does not contain; with `count`, its first ones. */
  async value(instance, name, count) {
    const address = `${this.#address(instance)}/bulkdata/${name}`;
    const range = count ? { Range: `bytes=0-${count - 1}` } : {};
    return (await this.#request(address, "application/octet-stream", undefined, range)).arrayBuffer();
  }

  /** The address of a video, for a player. */
  async video(instance) {
    return `${this.#address(instance)}/frames/1`;
  }
}
