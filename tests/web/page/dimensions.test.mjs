// How the viewer splits series, finds gaps and draws reference lines. test_image_loading.py runs this file.

import assert from "node:assert/strict";
import test from "node:test";

const folder = new URL("../../../meshpacs/web/page/static/images/", import.meta.url);
const { split } = await import(new URL("dimensions.js", folder));
const { gapsIn, referenceLine } = await import(new URL("planes.js", folder));
const { bValue } = await import(new URL("attributes.js", folder));

const [POSITION, AXES, ECHO, B, TIME, TRIGGER] = ["00200032", "00200037", "00180081", "00189087", "00200100", "00181060"];
const [ACQUISITION, STACK, INDICES] = ["00200012", "00209056", "00209157"];

const json = (values) => Object.fromEntries(Object.entries(values).map(([tag, value]) => [tag, { Value: [value].flat() }]));
const slice = (z, more = {}) => json({ [POSITION]: [0, 0, z], [AXES]: [1, 0, 0, 0, 1, 0], ...more });
const range = (count) => [...Array(count).keys()];

/** Each part as its names and the indices of its documents. */
const parts = (documents, uid) =>
  split(documents.map((document, id) => ({ id, document, instance: { uid: uid ?? id } }))).map(({ names, frames }) => [
    names.flat().join(" "),
    frames.map(({ id }) => id),
  ]);

test("the frames of one instance are ordered by their positions, in the direction of their dimension", () => {
  const documents = [1, 3, 2].map((n) => slice(-n, { [INDICES]: n }));
  assert.deepEqual(parts(documents, "1"), [["", [0, 2, 1]]]);
});

test("echoes and stacks are parts, however they are numbered", () => {
  const echoes = [[0, 80], [0, 20], [5, 20], [5, 80]].map(([z, echo]) => slice(z, { [ECHO]: echo }));
  assert.deepEqual(parts(echoes), [["echo 20", [1, 2]], ["echo 80", [0, 3]]]);
  const stacks = [0, 0, 5, 5].map((z, i) => slice(z, { [STACK]: String(i % 2) }));
  assert.deepEqual(parts(stacks, "1"), [["stack 0", [0, 2]], ["stack 1", [1, 3]]]);
});

test("the directions of one shell follow each other in one part", () => {
  const documents = [0, 5].flatMap((z) => [0.004, 995, 1005].map((b) => slice(z, { [B]: b })));
  assert.deepEqual(parts(documents), [["b_value 0", [0, 3]], ["b_value 1000", [1, 4, 2, 5]]]);
});

test("a long time series is one stack of volumes, and a cine plays slice by slice", () => {
  const over = (tag) => range(20).flatMap((time) => [0, 5].map((z) => slice(z, { [tag]: time })));
  assert.deepEqual(parts(over(TIME)), [["", range(40)]]);
  assert.deepEqual(parts(over(TRIGGER))[0][1].slice(0, 3), [0, 2, 4]);
});

test("the times of single slices split nothing, and one position is never split", () => {
  const timed = [0, 5, 0, 5].map((z, i) => slice(z, { [TRIGGER]: i }));
  assert.deepEqual(parts(timed), [["volume 1", [0, 1]], ["volume 2", [2, 3]]]);
  assert.deepEqual(parts([20, 10].map((echo) => slice(0, { [ECHO]: echo }))), [["", [1, 0]]]);
});

test("a missing image never moves another volume's into its place", () => {
  const heights = [0, 10, 0, 5, 10];
  assert.deepEqual(parts(heights.map((z) => slice(z))), [["", range(5)]]);
  const named = heights.map((z, i) => slice(z, { [ACQUISITION]: i < 2 ? 1 : 2 }));
  assert.deepEqual(parts(named), [["acquisition 1", [0, 1]], ["acquisition 2", [2, 3, 4]]]);
});

test("b-values are read from the private attributes of their vendors only", () => {
  const unknown = (text) => ({ vr: "UN", InlineBinary: btoa(text) });
  assert.equal(bValue({ ...json({ "00190011": "SIEMENS MR HEADER" }), "0019110C": unknown("800 ") }), 800);
  assert.equal(bValue(json({ "00430010": "GEMS_PARM_01", "00431039": [1000001000, 8] })), 1000);
  assert.equal(bValue(json({ "00190010": "GEMS_ACQU_01", "0019100C": 5 })), undefined);
});

test("a gap needs both a leap of the position and of the number", () => {
  const gaps = (positions, numbers) => gapsIn(positions.map((position, i) => ({ position, instanceNumber: numbers[i] })));
  assert.deepEqual(gaps([0, 5, 20, 25], [1, 3, 9, 11]), [{ after: 1, count: 2 }]);
  assert.deepEqual(gaps([0, 2, 4, 6, 12], [1, 2, 3, 4, 5]), []);
  assert.deepEqual(gaps([0, 2, 4, 6], [1, 2, 3, 9]), []);
});

test("a reference line is where the other slice is, in one frame of reference", () => {
  const size = { "00280010": 10, "00280011": 20, "00280030": [2, 1], "00200052": "1.2" };
  const sagittal = json({ ...size, [POSITION]: [3, 0, 9], [AXES]: [0, 1, 0, 0, 0, -1] });
  assert.deepEqual(referenceLine(slice(1, size), sagittal).sort(), [[3.5, 0.25], [3.5, 10.25]]);
  assert.deepEqual(referenceLine(sagittal, slice(1, size)).map(([, row]) => row), [4.5, 4.5]);
  assert.equal(referenceLine(slice(50, size), sagittal), null);
  assert.equal(referenceLine(slice(1, { ...size, "00200052": "1.3" }), sagittal), null);
});
