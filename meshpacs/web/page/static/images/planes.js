/**
 * Where slices are in the patient (PS3.3 C.7.6.2.1.1), where they cut each other, and where some are missing.
 *
 * A gap counts only if both the positions and the Instance Numbers have it. Slices that are missing at an
 * end leave none; only the modality's MPPS reveals them.
 */

import { number, numbers, spacing, text, values } from "./attributes.js";

const PARALLEL = 0.999;

export const dot = (one, other) => one.reduce((sum, part, i) => sum + part * other[i], 0);
const minus = (one, other) => one.map((part, i) => part - other[i]);

/** Whether two normals have the same or the opposite direction. An empty one has none. */
export const isParallel = (one, other) => Math.abs(dot(one, other)) > PARALLEL;

/** The plane of a frame: {origin, across, down, normal}; null if it has none, as a mosaic. */
export function planeOf(document) {
  const [origin, axes] = [numbers(document, "00200032"), numbers(document, "00200037")];
  if (origin.length !== 3 || axes.length !== 6 || values(document, "00080008").includes("MOSAIC")) return null;
  const [a, b, c, d, e, f] = axes;
  return { origin, across: [a, b, c], down: [d, e, f], normal: [b * f - c * e, c * d - a * f, a * e - b * d] };
}

/** The Slice Location; else the position along the normal, growing to the left, back or head. */
export function sliceLocation(document) {
  const plane = planeOf(document);
  if (!plane) return undefined;
  const strongest = plane.normal.reduce((most, part) => (Math.abs(part) > Math.abs(most) ? part : most));
  return number(document, "00201041", Math.sign(strongest) * dot(plane.origin, plane.normal));
}

/** The two ends of the line in which another frame cuts this one, as column and row; null if none. */
export function referenceLine(document, otherDocument) {
  const [own, other] = [planeOf(document), planeOf(otherDocument)];
  const place = text(document, "00200052"); // Frame of Reference UID
  if (!own || !other || !place || place !== text(otherDocument, "00200052")) return null;
  if (isParallel(own.normal, other.normal)) return null;
  // The origin is the centre of the first pixel.
  const [rowMm, columnMm] = spacing(otherDocument);
  const [right, bottom] = ["00280011", "00280010"].map((tag) => number(otherDocument, tag) - 0.5);
  const corners = [[-0.5, -0.5], [right, -0.5], [right, bottom], [-0.5, bottom]].map(([x, y]) =>
    minus(other.origin, own.origin).map((part, i) => part + x * columnMm * other.across[i] + y * rowMm * other.down[i]),
  );
  const ends = corners.flatMap((from, i) => {
    const to = corners[(i + 1) % 4];
    const [before, after] = [dot(from, own.normal), dot(to, own.normal)];
    return before < 0 === after < 0 ? [] : [from.map((part, axis) => part + ((to[axis] - part) * before) / (before - after))];
  });
  const [down, across] = spacing(document);
  return ends.length === 2 ? ends.map((end) => [dot(end, own.across) / across + 0.5, dot(end, own.down) / down + 0.5]) : null;
}

const median = (list) => [...list].sort((one, other) => one - other)[(list.length - 1) >> 1];

/**
 * The gaps in a stack, where both the positions and the Instance Numbers skip: [{after, count}].
 * `after` is the index of the frame before it.
 */
export function gapsIn(frames) {
  const steps = frames.slice(1).map((frame, i) => ({
    mm: frame.position - frames[i].position,
    numbers: Math.abs(frame.instanceNumber - frames[i].instanceNumber),
  }));
  const [mm, usual] = [median(steps.map((step) => step.mm)), median(steps.map((step) => step.numbers))];
  if (!mm || !usual) return [];
  return steps
    .map((step, after) => ({ after, count: Math.min(Math.round(step.mm / mm), Math.round(step.numbers / usual)) - 1 }))
    .filter(({ count }) => count > 0);
}
