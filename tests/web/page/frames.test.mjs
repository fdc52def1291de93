// In which order the quick look loads frames, how many it keeps, and how it links two studies.
// test_image_loading.py runs this file.

import assert from "node:assert/strict";
import test from "node:test";

// The worker answers at once, with as many bytes as it got.
globalThis.Worker = class {
  postMessage({ id, data }) {
    setImmediate(() => this.onmessage({ data: { id, pixels: new Uint8Array(data), samples: 1 } }));
  }
};
Object.defineProperty(globalThis, "navigator", { value: { hardwareConcurrency: 2 } });

const folder = new URL("../../../meshpacs/web/page/static/images/", import.meta.url);
const { Frames } = await import(new URL("frames.js", folder));
const { ImageLoader } = await import(new URL("source.js", folder));
const { indexAt, ScrollLinks } = await import(new URL("linking.js", folder));

const stackOf = (count) =>
  Array.from({ length: count }, (_, i) => ({
    instance: { study: "1", series: "2", uid: `3.${i}` },
    number: 1,
    isSingle: true,
  }));

const settled = () => new Promise((resolve) => setTimeout(resolve, 0));

/** A source whose frames arrive when a test says so. */
class Source {
  requested = [];
  aborted = [];
  #waiting = new Map();

  constructor(bytes = 8) {
    this.bytes = bytes;
  }

  async metadata() {
    return {};
  }

  frame({ uid }, _number, signal) {
    const index = Number(uid.slice(2));
    this.requested.push(index);
    return new Promise((resolve, reject) => {
      this.#waiting.set(index, resolve);
      signal.addEventListener("abort", () => {
        this.aborted.push(index);
        this.#waiting.delete(index);
        reject(new Error("aborted"));
      });
    });
  }

  /** Let all requested frames arrive. */
  async arrive() {
    const waiting = [...this.#waiting.values()];
    this.#waiting.clear();
    for (const resolve of waiting) resolve({ data: new ArrayBuffer(this.bytes), syntax: "" });
    for (let i = 0; i < 5; i++) await settled();
    return waiting.length;
  }
}

test("the shown frame is loaded alone, then those around it, the nearest first", async () => {
  const source = new Source();
  const frames = new Frames(source);
  frames.want("picture", stackOf(100), 50);
  assert.deepEqual(source.requested, [50]);
  await source.arrive();
  assert.deepEqual(source.requested, [50, 51, 49, 52, 48]);
});

test("thumbnails come after the nearest frames, and before the others", async () => {
  const source = new Source();
  const frames = new Frames(source);
  const stack = stackOf(100);
  frames.want("picture", stack, 50);
  frames.wantLater(stack[7]);
  await source.arrive();
  await source.arrive();
  assert.deepEqual(source.requested, [50, 51, 49, 52, 48, 7, 53, 47, 54]);
});

test("the metadata of another clinic's image is requested once that has arrived", async () => {
  const source = new Source();
  source.metadata = async () => (source.requested.push("metadata"), {});
  new Frames(source).want("picture", [{ ...stackOf(1)[0], isElsewhere: true }], 0);
  await settled();
  assert.deepEqual(source.requested, [0]);
  await source.arrive();
  assert.deepEqual(source.requested, [0, "metadata"]);
});

test("images are requested compressed, except while the line is fast", async (context) => {
  let [now, tookMs] = [0, 0];
  context.mock.method(performance, "now", () => now);
  const asked = [];
  const images = new ImageLoader(async (_, { headers }) => {
    asked.push(Number(headers.Prefer === "compressed"));
    const arrayBuffer = async () => ((now += tookMs), new ArrayBuffer(500_000));
    return { ok: true, headers: new Headers(), arrayBuffer };
  });
  for (tookMs of [5, 5, 200, 5, 200, 200, 200]) await images.load("", "");
  assert.deepEqual(asked, [1, 0, 0, 0, 0, 0, 1]);
});

test("requests for frames that are far away by now are given up", async () => {
  const source = new Source();
  const frames = new Frames(source);
  const stack = stackOf(100);
  frames.want("picture", stack, 10);
  frames.want("picture", stack, 90);
  await settled();
  assert.deepEqual(source.aborted, [10]);
  assert.deepEqual(source.requested, [10, 90]);
});

test("memory is bounded, and what is looked at stays", async () => {
  const source = new Source(50e6);
  const frames = new Frames(source);
  const stack = stackOf(40);
  for (const index of [5, 35]) {
    frames.want("picture", stack, index);
    for (let i = 0; i < 20 && (await source.arrive()); i++);
    assert.equal(await source.arrive(), 0, "frames are loaded again and again");
    const loaded = stack.filter((frame) => frames.get(frame));
    assert.ok(loaded.length >= 4 && loaded.length <= 6, `${loaded.length} frames of 50 MB`);
    assert.ok(frames.get(stack[index]));
  }
});

const picture = (normal, positions, index, place) => {
  const stack = positions.map((position) => ({ position }));
  return { series: { normal, frame_of_reference: place }, stack, frame: stack[index] };
};

test("stacks in one frame of reference show the same place, also in the opposite order", () => {
  const one = picture([0, 0, 1], [0, 5, 10, 15], 2, "1.2");
  const other = picture([0, 0, -1], [-20, -15, -10, -5, 0], 0, "1.2");
  const links = new ScrollLinks([one, other]);
  assert.equal(indexAt(other, links.positionIn(other, one)), 2);
  assert.equal(links.positionIn(picture([0, 0, 1], [0], 0, "1.3"), one), null);
  assert.equal(links.positionIn(picture([1, 0, 0], [0], 0, "1.2"), one), null);
  assert.equal(links.positionIn({ ...one }, one), null);
  links.toggle([one, other]);
  assert.equal(links.positionIn(other, one), null);
});

test("a user links other stacks as they stand", () => {
  const all = ["1.2", "1.2", "1.3"].map((place, i) => picture([0, 0, 1], [0, 5, 10, 15], i, place));
  const links = new ScrollLinks(all);
  assert.equal(links.state(all), "mixed");
  links.toggle(all);
  all[0].frame = all[0].stack[1];
  assert.deepEqual([links.state(all), links.positionIn(all[2], all[0])], [true, 15]);
  assert.equal(links.positionIn(all[0], all[2]), 0);
  all[2].series.uid = "1.4";
  assert.equal(links.positionIn(all[2], all[0]), null);
});

for (const [degrees, isOffered] of [[3, true], [30, true], [150, true], [31, false], [90, false]]) {
  test(`slices that differ by ${degrees} degrees are linked ${isOffered ? "only by a user" : "by nobody"}`, () => {
    const angle = (degrees * Math.PI) / 180;
    const one = picture([0, 0, 1], [0, 5, 10], 0, "1.2");
    const tilted = picture([0, Math.sin(angle), Math.cos(angle)], [40, 45, 50], 1, "1.2");
    const links = new ScrollLinks([one, tilted]);
    assert.deepEqual([links.state([one, tilted]), links.positionIn(tilted, one)], [isOffered ? false : null, null]);
    links.toggle([one, tilted]);
    one.frame = one.stack[1];
    assert.equal(links.positionIn(tilted, one), isOffered ? (degrees < 90 ? 50 : 40) : null);
  });
}

test("a linked stack stays in its volume", () => {
  const stack = [1, 2].flatMap((volume) => [0, 5].map((position) => ({ position, names: [["volume", volume]] })));
  assert.equal(indexAt({ stack, frame: stack[3] }, 0), 2);
});
