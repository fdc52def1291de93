/**
 * Scrolls pictures together.
 *
 * Parallel slices in one frame of reference are linked by themselves. A user can also link slices that are
 * tilted against each other, as a head is in two studies. They then move equally far from the levels shown.
 */

import { dot, isParallel } from "./planes.js";

/** The cosine of the largest tilt, 30 degrees, with room for rounded orientations. */
const TILTED = Math.cos((30.1 * Math.PI) / 180);

const hasSlices = ({ series, frame }) => Boolean(frame) && series.normal.length > 0;

/** Whether two pictures can be scrolled together. */
export const canLink = (one, other) =>
  one !== other && hasSlices(one) && hasSlices(other) && Math.abs(dot(one.series.normal, other.series.normal)) >= TILTED;

/** The index of the frame that is nearest to a position. Of several volumes, the picture stays in its own. */
export function indexAt({ stack, frame }, wanted) {
  const volumeOf = ({ names }) => String(names);
  const costs = stack.map((each) => Math.abs(each.position - wanted) + (volumeOf(each) === volumeOf(frame) ? 0 : 1e6));
  return costs.reduce((best, cost, i) => (cost < costs[best] ? i : best), 0);
}

export class ScrollLinks {
  /** What a user has chosen, as JSON. `anchors`: by pane and stack, the position that was matched with those of the others. */
  chosen = { isOff: false, anchors: {} };
  #panes;

  constructor(panes) {
    this.#panes = panes;
  }

  #keyOf(picture) {
    return String([this.#panes.indexOf(picture), picture.series.uid, picture.series.normal]);
  }

  /** The position in `other` of the place that `moved` shows; null if they are not linked. */
  positionIn(other, moved) {
    if (this.chosen.isOff || !canLink(moved, other)) return null;
    const sign = Math.sign(dot(moved.series.normal, other.series.normal));
    const [from, to] = [moved, other].map((picture) => this.chosen.anchors[this.#keyOf(picture)]);
    if (from !== undefined && to !== undefined) return to + sign * (moved.frame.position - from);
    if (!isParallel(moved.series.normal, other.series.normal)) return null;
    // One stack is in two panes to show two of its slices.
    const place = moved.series !== other.series && moved.series.frame_of_reference;
    return place && place === other.series.frame_of_reference ? sign * moved.frame.position : null;
  }

  /** Whether all that can be linked are: true, false or "mixed"; null if none can. */
  state(pictures) {
    const pairs = pictures.flatMap((one) => pictures.filter((other) => canLink(one, other)).map((other) => [one, other]));
    const linked = pairs.filter((pair) => this.positionIn(...pair) !== null).length;
    return pairs.length ? linked === pairs.length || (linked > 0 && "mixed") : null;
  }

  /** Link all pictures as they stand, or none. */
  toggle(pictures) {
    const anchors = pictures.filter(hasSlices).map((picture) => [this.#keyOf(picture), picture.frame.position]);
    this.chosen = { isOff: this.state(pictures) === true, anchors: Object.fromEntries(anchors) };
  }
}
