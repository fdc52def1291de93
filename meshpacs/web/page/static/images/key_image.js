/** Draws a key image of `report.html` as its signer saw it, with the letters of its sides. */

import { draw, element } from "./annotations.js";
import { edgeLetters, pixelFormat, sideAndView, spacing, turnedEdges } from "./attributes.js";

/**
 * @typedef {[number, number]} Point
 * @typedef {Record<string, {vr: string, Value?: unknown[]}>} Attributes A data set in the DICOM JSON model.
 * @typedef {Record<"series" | "image" | "frame" | "view" | "absent", string>} FigureData
 * @typedef {HTMLElement & {dataset: FigureData, nextElementSibling: HTMLElement}} Figure Its caption follows it.
 */

/**
 * @typedef {object} KeyView The Python class of this name, as JSON.
 * @property {[Point, Point]} area
 * @property {{center: number, width: number} | null} [window]
 * @property {boolean} inverted
 * @property {boolean} [mirrored]
 * @property {number} turns
 * @property {{shape: string, points: Point[], text?: string}[]} marks
 */

const SIZE = 400; // the units of a figure's annotations
const SHARPNESS = 3;
const CAVEAT = / · [^·]+\.$/; // the sentence after a measurement, which would hide the image

/**
 * The matrix from column and row to the figure, in whose middle is the visible area.
 * @param {KeyView} view
 * @param {Attributes} document
 */
function placeOf({ area, mirrored, turns }, document) {
  const [vertical, horizontal] = spacing(document);
  const ratio = horizontal / vertical;
  const [width, height] = [0, 1].map((axis) => Math.abs(area[1][axis] - area[0][axis]));
  const scale = SIZE / Math.max(width * ratio, height, 1);
  const middle = [0, 1].map((axis) => -(area[0][axis] + area[1][axis]) / 2);
  return new DOMMatrix().translate(SIZE / 2, SIZE / 2).rotate(90 * turns).scale(scale * (mirrored ? -ratio : ratio), scale).translate(...middle);
}

/**
 * @param {KeyView} view
 * @param {Attributes} document
 */
function sides({ mirrored, turns }, document) {
  const edges = turnedEdges(edgeLetters(document), { mirrored, turns }) ?? {};
  const places = { left: [14, SIZE / 2], right: [SIZE - 14, SIZE / 2], top: [SIZE / 2, 18], bottom: [SIZE / 2, SIZE - 8] };
  const letters = Object.entries(places).map(([name, [x, y]]) => element("text", { x, y, class: "edge" }, edges[name]));
  return [...letters, element("text", { x: 8, y: 20, class: "side" }, sideAndView(document))];
}

/**
 * The `KeyView` of a figure, or else the whole image. `document` has the attributes of its frame.
 * @param {Figure} figure
 * @param {Attributes} document
 * @returns {KeyView}
 */
export function viewOf(figure, document) {
  const { columns, rows, inverted } = pixelFormat(document);
  return JSON.parse(figure.dataset.view) ?? { area: [[0, 0], [columns, rows]], inverted, turns: 0, marks: [] };
}

/** @param {ParentNode} place */
export const figuresIn = (place) => /** @type {Figure[]} */ ([...place.querySelectorAll(".key-image")]);

/** @param {Figure} figure */
export function showAbsent(figure) {
  figure.nextElementSibling.append(`, ${figure.dataset.absent}`);
  figure.remove();
}

/**
 * Fill a figure. `whole` is a canvas with its frame in the view's window, inverted if the view is.
 * @param {Figure} figure
 * @param {OffscreenCanvas} whole
 * @param {Attributes} document
 */
export function drawKeyImage(figure, whole, document) {
  const view = viewOf(figure, document);
  const matrix = placeOf(view, document);
  const [canvas, svg] = [figure.ownerDocument.createElement("canvas"), element("svg", { viewBox: `0 0 ${SIZE} ${SIZE}` })];
  figure.replaceChildren(canvas, svg);
  Object.assign(canvas, { width: SHARPNESS * SIZE, height: SHARPNESS * SIZE });
  const context = /** @type {CanvasRenderingContext2D} */ (canvas.getContext("2d", { alpha: false }));
  context.setTransform(new DOMMatrix().scale(SHARPNESS).multiply(matrix));
  context.drawImage(whole, 0, 0);
  /** @param {Point} point */
  const toPicture = ([x, y]) => [matrix.transformPoint({ x, y })].flatMap((point) => [point.x, point.y]);
  svg.append(...view.marks.map((mark) => draw({ toPicture }, { ...mark, text: mark.text?.replace(CAVEAT, "") })), ...sides(view, document));
  figure.nextElementSibling.append(...new Set(view.marks.flatMap(({ text }) => text?.match(CAVEAT) ?? [])));
  for (const text of svg.querySelectorAll("text:not([class])")) {
    const { x, y, width, height } = text.getBBox();
    /** @type {(start: number, size: number) => number} */
    const inside = (start, size) => Math.max(Math.min(start + 6, SIZE - size - 4), 4) - start;
    text.setAttribute("transform", `translate(${inside(x, width)} ${inside(y - 12, height) - 12})`);
  }
}
