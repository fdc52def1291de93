/**
 * Draws annotations on a picture, and knows the presentation states of a study.
 *
 * An image's newest state also sets its window (unless the user has), rotation, flip, inversion and
 * shutter, but no displayed area or bitmap shutter. States are left out, with a notice, if their clinic
 * does not answer, they are another patient's, or there are thousands.
 */

import { modality, number, shutter, suggestedWindows, text } from "./attributes.js";
import { isolate } from "./labels.js";

const SVG = "http://www.w3.org/2000/svg";
const HEAD = { pixels: 14, angle: 0.45 }; // of an arrow; the angle in radians
const MOST_MAKERS = 2; // that are named on one image
const LINE = /.{1,32}(?=\s|$)|.{1,32}/gu; // of a long text: whole words if there are any

export function element(name, attributes, text = "") {
  const made = document.createElementNS(SVG, name);
  for (const [key, value] of Object.entries(attributes)) made.setAttribute(key, value);
  made.textContent = text;
  return made;
}

/** Draws each shape from its points in CSS pixels. */
const SHAPES = {
  point: ([[x, y]]) => element("path", { d: `M${x - 6},${y}h12m-6,-6v12` }),
  line: (points) => element("polyline", { points: points.join(" ") }),
  circle: ([[cx, cy], [x, y]]) => element("circle", { cx, cy, r: Math.hypot(x - cx, y - cy) }),
  arrow([tail, tip]) {
    const direction = Math.atan2(tail[1] - tip[1], tail[0] - tip[0]);
    const [one, other] = [-HEAD.angle, HEAD.angle].map((angle) => [
      tip[0] + HEAD.pixels * Math.cos(direction + angle),
      tip[1] + HEAD.pixels * Math.sin(direction + angle),
    ]);
    return element("path", { d: `M${tail}L${tip}M${one}L${tip}L${other}` });
  },
  /** The points are the ends of both axes. A circle with the radius 1 is stretched to them. */
  ellipse([[x1, y1], [x2, y2], [x3, y3], [x4, y4]]) {
    const axes = [x2 - x1, y2 - y1, x4 - x3, y4 - y3, x1 + x2, y1 + y2].map((part) => part / 2);
    const transform = `matrix(${axes.join(" ")})`;
    return element("circle", { r: 1, transform, "vector-effect": "non-scaling-stroke" });
  },
  /** A text stands on its point. With two points it hangs from the top of the box between them. */
  text([start, end], text) {
    const [x, y] = start.map((part, i) => Math.min(part, end?.[i] ?? part)); // it may be rotated
    const made = element("text", { y });
    const lines = text.split(/\n| · /).flatMap((line) => line.match(LINE) ?? []);
    const shown = lines.map((line, i) => {
      const dy = i ? "1.2em" : end ? "1em" : 0;
      return element("tspan", { x, dy }, line.trim());
    });
    made.append(...shown);
    return made;
  },
};

/** Draw an annotation at its place on a picture. */
export const draw = (picture, { shape, points, text }) =>
  SHAPES[shape](
    points.map((point) => picture.toPicture(point)),
    text,
  );

/** A mark as `draw` takes it. The ellipse of a measurement has two corners of its box instead of its axes. */
export function drawingOf({ shape, points, text = "" }) {
  if (shape !== "ellipse" || points.length > 2) return { shape, points, text };
  const [[left, top], [right, bottom]] = points;
  const [x, y] = [(left + right) / 2, (top + bottom) / 2];
  return { shape, points: [[left, y], [right, y], [x, top], [x, bottom]], text };
}

/** A presentation state's window in the units of an image, as the state has its own modality LUT. */
function windowOf(state, image) {
  const [window] = suggestedWindows(state);
  const [from, to] = [modality(state), modality(image)];
  if (!window?.width || from.table || to.table) return window;
  const factor = to.slope / from.slope;
  return { ...window, center: (window.center - from.intercept) * factor + to.intercept, width: window.width * Math.abs(factor) };
}

/** The presentation states of a study, as the node has read them: the newest first. */
export class PresentationStates {
  #ofImages = new Map(); // annotations and looks, by SOP Instance UID

  constructor({ states = [], complete = true } = {}) {
    this.isComplete = complete;
    /** Those that users of meshpacs have saved. */
    this.saved = states.filter(({ series }) => series);
    const add = (image, part) => this.#ofImages.set(image, [...(this.#ofImages.get(image) ?? []), part]);
    for (const { label, creator, day, series, marks, looks = [] } of states) {
      const maker = [isolate(label), isolate(creator), day].filter(Boolean).join(" · ");
      for (const mark of marks) add(mark.image, { ...mark, maker, isSaved: Boolean(series) });
      for (const { images, ...look } of looks) for (const [image, frames] of images) add(image, { ...look, frames, maker });
    }
  }

  get isEmpty() {
    return !this.#ofImages.size;
  }

  #on({ instance, number }) {
    return (this.#ofImages.get(instance.uid) ?? []).filter(({ frames }) => !frames.length || frames.includes(number));
  }

  marksOn(frame) {
    return this.#on(frame).filter(({ shape }) => shape);
  }

  /** How the newest state shows a frame: {window, inverted, shutter, mirrored, turns, maker}; null if none does. */
  lookOf(frame, document) {
    const looks = this.#on(frame).filter((part) => part.attributes);
    if (!looks.length) return null;
    const { attributes, maker } = looks.find((look) => !look.only_window) ?? looks[0];
    // The state turns first and then mirrors (PS3.3 C.10.6); a picture does it the other way round.
    const mirrored = text(attributes, "00700041") === "Y";
    const turns = ((mirrored ? -1 : 1) * Math.round(number(attributes, "00700042") / 90)) & 3;
    const inverted = { INVERSE: true, IDENTITY: false }[text(attributes, "20500020")];
    return { window: windowOf(looks[0].attributes, document), inverted, shutter: shutter(attributes), mirrored, turns, maker };
  }
}

/** The lines that say who has made the annotations of an image and its look, and when. */
export function makersText(marks, look, texts) {
  const makers = [...new Set(marks.map(({ maker }) => maker))].filter(Boolean);
  const named = makers.slice(0, MOST_MAKERS).map((maker) => `${texts.annotations}: ${maker}`);
  if (makers.length > MOST_MAKERS) named.push(`${named.pop()} …`);
  if (look && !makers.includes(look.maker)) named.push([texts.presentation_state, look.maker].filter(Boolean).join(": "));
  return named;
}
