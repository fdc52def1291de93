/** Hands frames to the workers that decode them. Pages load it first, so that these start early. */

class Decoder {
  #workers;
  #waiting = new Map();
  #next = 0;

  constructor() {
    const count = Math.min(Math.max((navigator.hardwareConcurrency ?? 2) - 1, 1), 4);
    this.#workers = Array.from({ length: count }, () => {
      const worker = new Worker(new URL("./worker.js", import.meta.url), { type: "module" });
      worker.onmessage = ({ data }) => this.#answer(data);
      worker.onerror = ({ message }) => this.#fail(message);
      return worker;
    });
  }

  #answer({ id, error, reason, format, pixels, samples }) {
    const { resolve, reject } = this.#waiting.get(id);
    this.#waiting.delete(id);
    if (error) reject(Object.assign(new Error(error), { reason, format }));
    else resolve({ pixels, samples });
  }

  #fail(message) {
    for (const id of this.#waiting.keys()) this.#answer({ id, error: message || "No decoder." });
  }

  decode(data, syntax, format) {
    const id = this.#next++;
    return new Promise((resolve, reject) => {
      this.#waiting.set(id, { resolve, reject });
      this.#workers[id % this.#workers.length].postMessage({ id, data, syntax, format }, [data]);
    });
  }
}

export const decoder = new Decoder();
