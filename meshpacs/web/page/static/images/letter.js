/** Draws the key images of a printed report as their signer saw them, with the letters of their sides. */

import { draw, element } from "./annotations.js";
import { edgeLetters, sideAndView, spacing, suggestedWindows, turnedEdges } from "./attributes.js";
import { fullWindow, render } from "./drawing.js";
import { Frames, keyOf } from "./frames.js";
import { DicomWebSource } from "./source.js";

const SIZE = 400; // the units of a figure's annotations
const SHARPNESS = 3;
const CAVEAT = / · [^·]+\.$/; // the sentence after a measurement, which would hide the image

const { study, dicomweb, absent, flipped } = document.querySelector(".letter").dataset;
const frames = new Frames(new DicomWebSource(dicomweb));

/** The frame as `Frames` has loaded it, or with its `error`. */
function load(frame) {
  return new Promise((resolve) => {
    frames.onLoaded((key) => key === keyOf(frame) && resolve(frames.get(frame)));
    if (frames.get(frame)) resolve(frames.get(frame));
    else frames.wantLater(frame);
  });
}

/** The matrix from column and row to the figure, in whose middle is the visible area. */
function placeOf({ area, mirrored, turns }, document) {
  const [vertical, horizontal] = spacing(document);
  const ratio = horizontal / vertical;
  const [width, height] = [0, 1].map((axis) => Math.abs(area[1][axis] - area[0][axis]));
  const scale = SIZE / Math.max(width * ratio, height, 1);
  const middle = [0, 1].map((axis) => -(area[0][axis] + area[1][axis]) / 2);
  return new DOMMatrix().translate(SIZE / 2, SIZE / 2).rotate(90 * turns).scale(scale * (mirrored ? -ratio : ratio), scale).translate(...middle);
}

function sides(view, document) {
  const edges = turnedEdges(edgeLetters(document), view) ?? {};
  const places = { left: [14, SIZE / 2], right: [SIZE - 14, SIZE / 2], top: [SIZE / 2, 18], bottom: [SIZE / 2, SIZE - 8] };
  const letters = Object.entries(places).map(([name, [x, y]]) => element("text", { x, y, class: "edge" }, edges[name]));
  return [...letters, element("text", { x: 8, y: 20, class: "side" }, sideAndView(document))];
}

async function show(figure) {
  const { series, image, frame, view: written } = figure.dataset;
  const loaded = await load({ instance: { study, series, uid: image }, number: Number(frame) || 1, isSingle: frame === "0" });
  if (!loaded?.pixels) {
    figure.nextElementSibling.append(`, ${absent}`);
    return figure.remove();
  }
  const { columns, rows, photometric } = loaded.format;
  const view = JSON.parse(written) ?? { area: [[0, 0], [columns, rows]], inverted: photometric === "MONOCHROME1", turns: 0, marks: [] };
  const window = view.window ?? suggestedWindows(loaded.document)[0] ?? fullWindow(loaded.pixels, loaded.look.modality);
  const matrix = placeOf(view, loaded.document);
  const context = Object.assign(figure.querySelector("canvas"), { width: SHARPNESS * SIZE, height: SHARPNESS * SIZE }).getContext("2d", { alpha: false });
  context.setTransform(new DOMMatrix().scale(SHARPNESS).multiply(matrix));
  context.drawImage(render(loaded, { window, inverted: view.inverted }, new OffscreenCanvas(1, 1)), 0, 0);
  const toPicture = ([x, y]) => [matrix.transformPoint({ x, y })].flatMap((point) => [point.x, point.y]);
  const svg = figure.querySelector("svg");
  svg.setAttribute("viewBox", `0 0 ${SIZE} ${SIZE}`);
  svg.append(...view.marks.map((mark) => draw({ toPicture }, { ...mark, text: mark.text?.replace(CAVEAT, "") })), ...sides(view, loaded.document));
  if (view.mirrored) figure.nextElementSibling.append(` · ${flipped}`);
  figure.nextElementSibling.append(...new Set(view.marks.flatMap(({ text }) => text?.match(CAVEAT) ?? [])));
  for (const text of svg.querySelectorAll("text:not([class])")) {
    const { x, y, width, height } = text.getBBox();
    const inside = (start, size) => Math.max(Math.min(start + 6, SIZE - size - 4), 4) - start;
    text.setAttribute("transform", `translate(${inside(x, width)} ${inside(y - 12, height) - 12})`);
  }
}

const button = document.querySelector("[data-print]");
button.disabled = true;
await Promise.allSettled([...document.querySelectorAll(".key-image")].map(show));
button.disabled = false;
