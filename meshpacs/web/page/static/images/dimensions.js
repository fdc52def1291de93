/**
 * Splits a series into stacks of slices by the metadata of its frames: by echo, b-value, phase or
 * another dimension (PS3.3 C.7.6.17). The node has ordered the series that are one plain stack.
 */

import { bValue, echoTime, numbers, text, values } from "./attributes.js";
import { dot, isParallel, planeOf } from "./planes.js";

const MOST_PARTS = 16; // of one series; with more, its volumes follow each other in one stack
const SAME_MM = 0.01;

const first = (document, ...tags) => tags.map((tag) => numbers(document, tag)[0]).find(Number.isFinite);

/** Scanners state b-values such as 995 and 1005 for one shell, and 0.004 for none. */
function shell(document) {
  const b = bValue(document);
  const step = b < 200 ? 5 : 50;
  return b === undefined ? b : step * Math.round(b / step);
}

const COMPONENTS = { M: "MAGNITUDE", P: "PHASE", R: "REAL", I: "IMAGINARY" };
const component = (document) => text(document, "00089208") || COMPONENTS[values(document, "00080008")[2]];

/** What can tell images at one position apart, each by the name of its text. */
const DIMENSIONS = [
  ["component", component],
  ["echo", echoTime],
  ["b_value", shell],
  ["inversion", (document) => first(document, "00189079", "00180082")],
  ["cardiac", (document) => first(document, "00209241")], // Nominal Percentage of Cardiac Phase
  ["phase", (document) => first(document, "00209128", "00200100")], // Temporal Position
  ["trigger", (document) => first(document, "00209153", "00181060")],
  ["acquisition", (document) => first(document, "00200012")],
];

/** The dimensions that count the repetitions of one b-value, which are no parts. */
const REPETITIONS = ["phase", "trigger", "acquisition", "volume"];

function grouped(list, keyOf) {
  const groups = new Map();
  for (const each of list) {
    const key = keyOf(each);
    if (!groups.has(key)) groups.set(key, []);
    groups.get(key).push(each);
  }
  return groups;
}

const compare = (one, other) => (one > other) - (one < other);

/** Frames in the order of their instances, and within one by its dimensions. */
function ordered(frames) {
  const indices = ({ document }) => numbers(document, "00209157"); // Dimension Index Values
  const byIndices = (one, other) => {
    const [a, b] = [indices(one), indices(other)];
    return a.map((index, i) => index - b[i]).find(Boolean) ?? 0;
  };
  return [...grouped(frames, ({ instance }) => instance.uid).values()].flatMap((some) => some.sort(byIndices));
}

/** Give each frame its `position` and `slice`, and return the normal; empty if they are not parallel. */
function locate(frames) {
  const planes = frames.map(({ document }) => planeOf(document));
  if (!planes.every((plane) => plane && isParallel(plane.normal, planes[0].normal))) {
    for (const frame of frames) frame.position = null;
    return [];
  }
  const { normal } = planes[0];
  frames.forEach((frame, i) => (frame.position = dot(planes[i].origin, normal)));
  const direction = frames.at(-1).position < frames[0].position ? -1 : 1;
  let [slice, before] = [-1, Infinity];
  for (const frame of [...frames].sort((one, other) => direction * (one.position - other.position))) {
    if (Math.abs(frame.position - before) > SAME_MM) [slice, before] = [slice + 1, frame.position];
    frame.slice = slice;
  }
  return normal;
}

const atPositions = (frames) => [...grouped(frames, ({ slice }) => slice).values()];

/** The first dimension that differs at one position: [name, frames by its value]; null if none does. */
function nextDimension(frames) {
  const positions = atPositions(frames);
  const most = Math.max(...positions.map(({ length }) => length));
  if (most < 2) return null;
  for (const [name, read] of DIMENSIONS) {
    const valueOf = ({ document }) => read(document);
    const groups = grouped(frames, valueOf);
    const differs = positions.some((some) => new Set(some.map(valueOf)).size > 1);
    // With more values than repetitions, it is the time of each slice.
    if (!differs || groups.size > most) continue;
    return [name, [...groups].sort(([one], [other]) => compare(one, other))];
  }
  // If an image is missing, counting would put the next volume's in its place.
  if (positions.some(({ length }) => length !== most)) return null;
  return ["volume", positions[0].map((_, i) => [i + 1, positions.map((some) => some[i])])];
}

/** Divide frames until each has a position of its own: [{names, frames}]; a name is [dimension, value]. */
function volumesOf(frames, names = []) {
  const [dimension, groups] = nextDimension(frames) ?? [];
  if (dimension) {
    const named = (value) => (value === undefined ? names : [...names, [dimension, value]]);
    return groups.flatMap(([value, some]) => volumesOf(some, named(value)));
  }
  const isStack = atPositions(frames).length === frames.length;
  return [{ names, frames: isStack ? [...frames].sort((one, other) => one.slice - other.slice) : frames }];
}

/** Join the volumes of a stack to parts, so that there are not too many. */
function partsOf(volumes, slices) {
  const isDiffusion = volumes.some(({ frames }) => shell(frames[0].document) > 0);
  const lasting = (names) => names.filter(([dimension]) => !REPETITIONS.includes(dimension));
  const ways = slices < 2 ? [] : isDiffusion ? [lasting] : [(names) => names, lasting];
  const count = (way) => grouped(volumes, ({ names }) => String(way(names))).size;
  const namesOf = ways.find((way) => count(way) <= MOST_PARTS) ?? (() => []);
  return [...grouped(volumes, ({ names }) => String(namesOf(names))).values()].map((some) => {
    const names = namesOf(some[0].names);
    const own = (volume) => volume.names.filter((name) => !namesOf(volume.names).includes(name));
    const frames = some.flatMap((volume) => volume.frames.map((frame) => ({ ...frame, names: own(volume) })));
    // A cine of the heart plays slice by slice.
    const isCine = frames[0].names.some(([dimension]) => ["cardiac", "trigger"].includes(dimension));
    return { names, frames: isCine ? frames.sort((one, other) => one.slice - other.slice) : frames };
  });
}

/**
 * The parts of a series: [{names, normal, frames}]. Each given frame has its `document`. `names` say
 * what tells a part from the others, and those of a frame what tells its volume from the others.
 */
export function split(frames) {
  const stackOf = ({ document }) => text(document, "00209056"); // Stack ID
  const stacks = [...grouped(ordered(frames), stackOf)];
  const isScout = stacks.length > MOST_PARTS || stacks.every(([, some]) => some.length < 2);
  return (isScout ? [["", ordered(frames)]] : stacks).flatMap(([id, some], _, all) => {
    const normal = locate(some);
    const parts = normal.length ? partsOf(volumesOf(some), atPositions(some).length) : [{ names: [], frames: some }];
    const stack = all.length > 1 ? [["stack", id]] : [];
    return parts.map((part) => ({ ...part, normal, names: [...stack, ...part.names] }));
  });
}
