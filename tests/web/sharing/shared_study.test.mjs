// How the page of a link requests a study over connections that end, and loads its bytes.
// test_shared_study_scripts.py runs this file.

import assert from "node:assert/strict";
import { resolveObjectURL } from "node:buffer";
import { createHash } from "node:crypto";
import test from "node:test";
import { deflateSync } from "node:zlib";

globalThis.navigator ??= {};

const folder = new URL("../../../meshpacs/web/page/static/sharing/", import.meta.url);
const { LeafStore } = await import(new URL("leaf_store.js", folder));
const { chooseLeaf, Leaves, readContent } = await import(new URL("leaves.js", folder));
const { limitCandidates, Peers } = await import(new URL("peers.js", folder));
const { Requests } = await import(new URL("requests.js", folder));
const { SharedSource } = await import(new URL("source.js", folder));

const settled = () => new Promise((resolve) => setTimeout(resolve, 0));

// ---------------------------------------------------------------- requests

const KIND = { request: 0, response: 1, piece: 2, end: 3, cancel: 4 };

/** The clinic's side of one connection. */
class Connection {
  received = [];

  constructor(requests) {
    this.requests = requests;
    this.send = (message) => {
      const [number, kind] = [Buffer.from(message).readUInt32BE(), message[4]];
      this.received.push({ number, kind, text: Buffer.from(message.subarray(5)).toString() });
    };
    requests.use(this.send);
  }

  end() {
    this.requests.lose(this.send);
  }

  answer({ number }, kind, content = "") {
    const message = Buffer.concat([Buffer.alloc(4), Buffer.from([kind]), Buffer.from(content)]);
    message.writeUInt32BE(number);
    this.requests.receive(new Uint8Array(message).buffer);
  }
}

test("a response goes on after a lost connection where it was interrupted", async () => {
  const requests = new Requests();
  const first = new Connection(requests);
  const responding = requests.request("/a");
  first.answer(first.received[0], KIND.response, '{"status": 200, "headers": {"x": "y"}}');
  first.answer(first.received[0], KIND.piece, "abcd");
  const response = await responding;
  assert.equal(response.headers.get("x"), "y");
  first.end();
  const waiting = requests.request("/b");
  const second = new Connection(requests);
  assert.deepEqual(
    second.received.map(({ text }) => JSON.parse(text).path),
    ["/a", "/b"],
  );
  second.answer(second.received[0], KIND.response, '{"status": 200, "headers": {}}');
  for (const piece of ["ab", "cde", "f"]) second.answer(second.received[0], KIND.piece, piece);
  second.answer(second.received[0], KIND.end);
  assert.equal(await response.text(), "abcdef");
  second.answer(second.received[1], KIND.response, '{"status": 404, "headers": {}}');
  assert.equal((await waiting).status, 404);
});

test("requests stay with their connection, and return to the other one when it ends", async () => {
  const requests = new Requests();
  const passedOn = new Connection(requests);
  const early = requests.request("/early");
  const direct = new Connection(requests);
  const late = requests.request("/late");
  assert.equal(passedOn.received.length, 1);
  assert.equal(JSON.parse(direct.received[0].text).path, "/late");
  passedOn.answer(passedOn.received[0], KIND.response, '{"status": 200, "headers": {}}');
  assert.equal((await early).status, 200);
  direct.end();
  assert.equal(passedOn.received.length, 2);
  passedOn.answer(passedOn.received[1], KIND.response, '{"status": 404, "headers": {}}');
  assert.equal((await late).status, 404);
});

test("a request that is given up counts until the clinic has ended it", async () => {
  const requests = new Requests();
  const connection = new Connection(requests);
  const abort = new AbortController();
  const given = [];
  for (let i = 0; i < 30; i++) {
    given.push(requests.request("/x", { signal: abort.signal }).catch(({ name }) => name));
  }
  const sent = connection.received.length;
  assert.ok(sent < 30, "more requests than the clinic answers at the same time");
  abort.abort();
  assert.deepEqual(new Set(await Promise.all(given)), new Set(["AbortError"]));
  const cancelled = connection.received.slice(sent);
  assert.equal(cancelled.length, sent);
  requests.request("/y");
  assert.equal(connection.received.length, 2 * sent);
  connection.answer(cancelled[0], KIND.cancel);
  assert.equal(JSON.parse(connection.received.at(-1).text).path, "/y");
});

test("once no connection will answer, all requests fail, also later ones", async () => {
  const requests = new Requests();
  const connection = new Connection(requests);
  const begun = requests.request("/a");
  connection.answer(connection.received[0], KIND.response, '{"status": 200, "headers": {}}');
  const body = (await begun).text();
  const waiting = requests.request("/b");
  connection.end();
  requests.end(new Error("expired"));
  for (const request of [body, waiting, requests.request("/c")]) {
    await assert.rejects(request, { message: "expired" });
  }
});

// ---------------------------------------------------------------- leaves

const LEAF_BYTES = 1024 * 1024;
const sha256 = (...parts) => {
  const hash = createHash("sha256");
  for (const part of parts) hash.update(part);
  return hash.digest();
};

/** A content with leaves of these bytes, and what the clinic says about it. */
async function contentOf(...fills) {
  const data = fills.map((fill) => Buffer.alloc(LEAF_BYTES, fill));
  const digests = Buffer.concat(data.map((leaf) => sha256(leaf)));
  const size = Buffer.alloc(8);
  size.writeBigUInt64BE(BigInt(data.length * LEAF_BYTES));
  const described = {
    root: sha256("meshpacs/content/1", size, digests).toString("hex"),
    size: data.length * LEAF_BYTES,
    leaves: digests.toString("base64"),
  };
  return { data, described, content: await readContent(described) };
}

test("digests that do not belong to a content are refused", async () => {
  const { described } = await contentOf(1);
  await assert.rejects(readContent({ ...described, size: described.size - 1 }));
  await assert.rejects(
    readContent({ ...described, leaves: (await contentOf(2)).described.leaves }),
  );
});

/** Another browser that has these leaves. */
const browserWith = (content, indexes, load = async () => Buffer.alloc(3)) => ({
  has: new Set(indexes.map((index) => `${content.root}/${index}`)),
  loads: [],
  told: [],
  load,
  tell(what) {
    this.told.push(what);
  },
});

test("a browser that sends a wrong leaf is not asked again, and a right leaf is kept", async () => {
  const { data, content } = await contentOf(1, 2);
  const asked = { wrong: 0, right: 0 };
  const leaves = new Leaves(async (_root, index) => (asked.right++, data[index]));
  leaves.addBrowser(browserWith(content, [0], async () => (asked.wrong++, Buffer.alloc(3))));
  const across = () => leaves.read(content, LEAF_BYTES - 1, 2);
  const read = await Promise.all([across(), across()]);
  assert.deepEqual([...new Uint8Array(read[0])], [1, 2]);
  await across();
  assert.deepEqual(asked, { wrong: 1, right: 2 });
  assert.equal(leaves.bytes, 2 * LEAF_BYTES);
});

test("browsers ask the clinic for what no other one has or loads, each for something else", () => {
  const missing = ["a", "b", "c", "d", "e"].map((name) => ({ name }));
  const one = { has: new Set("ab"), loads: ["c"] };
  const two = { has: new Set("a"), loads: [] };
  const chosen = (...what) =>
    [...new Set(Array.from({ length: 200 }, () => chooseLeaf(...what)?.name))].sort();
  for (const isFaster of [true, false]) {
    assert.deepEqual(chosen(missing, [one, two], true, isFaster), ["d", "e"]);
    assert.deepEqual(chosen(missing, [one, two], false, isFaster), ["b"], "the rarest one");
    assert.deepEqual(chosen(missing, [], false, isFaster), [undefined]);
  }
  const others = missing.slice(0, 3);
  assert.deepEqual(chosen(others, [one, two], true, false), [undefined]);
  assert.deepEqual(chosen(others, [one, two], true, true), ["b"], "the clinic is faster");
});

test("a clinic that has nothing else to send helps browsers that send slowly", async () => {
  const { data, content } = await contentOf(1, 2, 3, 4, 5, 6, 7, 8);
  const all = data.map((_, index) => index);
  const asked = { clinic: [], browser: [] };
  const answers = [];
  let isHelped;
  const helped = new Promise((resolve) => (isHelped = resolve));
  const leaves = new Leaves(async (_root, index) => {
    if (asked.clinic.push(index) === 5) isHelped();
    return data[index];
  });
  const slow = browserWith(content, all, (_root, index) => {
    asked.browser.push(index);
    return new Promise((resolve) => answers.push(() => resolve(data[index])));
  });
  leaves.addBrowser(slow);
  const loading = leaves.loadAhead(() => [content]);
  await helped;
  answers.forEach((answer) => answer());
  await loading;
  assert.equal(asked.browser.length, 3);
  assert.deepEqual([...asked.clinic, ...asked.browser].sort(), all);
});

test("without the clinic, leaves come from the browsers that have them, also from later on", async () => {
  const { data, content } = await contentOf(1, 2);
  const leaves = new Leaves(
    (_root, _index, signal) =>
      new Promise((_, reject) => signal.addEventListener("abort", () => reject(signal.reason))),
  );
  const browser = browserWith(content, [], async (_root, index) => data[index]);
  leaves.addBrowser(browser);
  const reading = leaves.read(content, LEAF_BYTES - 1, 2);
  browser.has.add(`${content.root}/0`);
  leaves.isAway = true;
  browser.has.add(`${content.root}/1`);
  leaves.noteMore();
  assert.deepEqual([...new Uint8Array(await reading)], [1, 2]);
  await settled();
  const told = new Set(browser.told.flatMap(({ has = [] }) => has));
  assert.deepEqual(told, browser.has, "others are told what is here");
});

test("without the clinic, an image that nobody has does not hold up the others", async () => {
  const { data, content } = await contentOf(1, 2, 3);
  const leaves = new Leaves(() => new Promise(() => {}));
  leaves.addBrowser(browserWith(content, [1, 2], async (_root, index) => data[index]));
  leaves.isAway = true;
  const looking = new AbortController();
  const reading = leaves.read(content, 0, 1, looking.signal);
  let wanted = [content];
  const loading = leaves.loadAhead(() => wanted);
  await new Promise((resolve) => {
    leaves.onMore = () => leaves.names.length === 2 && resolve();
  });
  wanted = [];
  looking.abort();
  await assert.rejects(reading);
  await loading;
});

test("an image that nobody has whole is not shown", async () => {
  const { content } = await contentOf(1);
  const leaves = new Leaves(async () => Buffer.alloc(3));
  await assert.rejects(leaves.read(content, 0, 1), /changed in transit/);
});

test("a browser without space for more stops loading, but shows further images", async (t) => {
  t.mock.method(Blob.prototype, "arrayBuffer", () => Promise.reject(new Error("no space")));
  t.mock.method(globalThis, "setTimeout", (run) => setImmediate(run)); // it tries again later
  const { data, content } = await contentOf(...Array(20).keys());
  const leaves = new Leaves(async (_root, index) => data[index]);
  await leaves.loadAhead(() => [content]);
  assert.ok(leaves.bytes < 16 * LEAF_BYTES, "what could not be written is forgotten");
  const across = await leaves.read(content, 3 * LEAF_BYTES - 1, 2);
  assert.deepEqual([...new Uint8Array(across)], [2, 3]);
});

test("leaves are written together, and read from there", async (t) => {
  const written = [];
  globalThis.XMLHttpRequest = class {
    open(_method, address) {
      this.response = resolveObjectURL(address);
      written.push(this.response.size / LEAF_BYTES);
    }
    send() {
      setImmediate(this.onload);
    }
  };
  t.after(() => delete globalThis.XMLHttpRequest);
  const store = new LeafStore();
  for (let i = 0; i < 33; i++) await store.add(`${i}`, new Uint8Array(LEAF_BYTES).fill(i).buffer);
  assert.deepEqual(written, [16, 16]);
  for (const i of [0, 17, 32]) {
    assert.deepEqual([...new Uint8Array(await store.read(`${i}`, 5, 7))], [i, i]);
    assert.equal((await store.read(`${i}`)).byteLength, LEAF_BYTES);
  }
});

test("what is looked at interrupts what is loaded ahead, which goes on later", async () => {
  const ahead = await contentOf(1, 2, 3);
  const shown = await contentOf(4);
  const asked = [];
  const answers = [];
  const leaves = new Leaves(
    (root, index, signal) =>
      new Promise((resolve, reject) => {
        asked.push(root === shown.content.root ? "shown" : index);
        const { data } = root === shown.content.root ? shown : ahead;
        answers.push(() => resolve(data[index]));
        signal.addEventListener("abort", () => reject(signal.reason));
      }),
  );
  const loading = leaves.loadAhead(() => [ahead.content]);
  assert.deepEqual(asked, [0, 1, 2]);
  const reading = leaves.read(shown.content, 0, 1);
  for (let i = 0; i < 5; i++) await settled();
  assert.deepEqual(asked, [0, 1, 2, "shown"]);
  answers[3]();
  await reading;
  const answering = setInterval(() => answers.splice(0).forEach((answer) => answer()), 1);
  await loading;
  clearInterval(answering);
  assert.deepEqual(asked.slice(4).sort(), [0, 1, 2]);
});

test("an image's metadata is a promise, also once its whole series is described", async () => {
  const source = new SharedSource(async () => new Response(deflateSync('1.2.3\t{"a": 1}\n')));
  await source.describe({ series: "1.2" });
  assert.deepEqual(await source.metadata({ series: "1.2", uid: "1.2.3" }).catch(() => null), { a: 1 });
});

// ---------------------------------------------------------------- other browsers

test("a browser expects others until the clinic says that nobody is there", (t) => {
  const leaves = new Leaves();
  new Peers(leaves, () => {});
  assert.ok(!leaves.isShared, "this browser cannot connect to others");
  globalThis.RTCPeerConnection = class {};
  t.after(() => delete globalThis.RTCPeerConnection);
  const peers = new Peers(leaves, () => {});
  const areExpected = (you, ...numbers) => {
    peers.receive({ you, people: numbers.map((number) => ({ number })) });
    return leaves.isShared;
  };
  assert.ok(leaves.isShared);
  assert.ok(!areExpected(2, 2));
  assert.ok(areExpected(2, 1, 2));
  assert.ok(!areExpected(9, 1, 2, 9), "the others are in another group");
});

test("another browser cannot name addresses of this one's network, nor many", () => {
  const candidate = (address, way = "udp") => `a=candidate:1 1 ${way} 5 ${address} 9 typ host`;
  const used = (...lines) => limitCandidates(["v=0", ...lines, ""].join("\r\n")).split("\r\n");
  const hidden = "ea75161c-1937-43bf-a5fd-e148d627393b.local";
  const good = ["192.88.99.3", "2001:db8::1", hidden].map((address) => candidate(address));
  const bad = ["10.0.0.2", "127.0.0.1", "127.1", "012.0.0.1", "172.20.1.1", "192.168.1.1", "fe80::1"]
    .concat("::1", "::ffff:10.0.0.1", "224.0.0.251", "printer.local", "example.org")
    .map((address) => candidate(address));
  assert.deepEqual(used(...bad, ...good, candidate("192.88.99.3", "tcp")), ["v=0", ...good, ""]);
  assert.equal(used(...Array(50).fill(good[0])).length, 18);
});
