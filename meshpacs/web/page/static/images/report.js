/** Shows the reports that a node has written as HTML, and loads their key images. */

import { defaultWindow, render } from "./drawing.js";
import { keyOf } from "./frames.js";
import { drawKeyImage, figuresIn, showAbsent, viewOf } from "./key_image.js";

/** @import { Frames } from "./frames.js" */
/** @import { Figure, KeyView } from "./key_image.js" */

const ELEMENTS = ["article", "h2", "p", "bdi", "figure", "figcaption", "div"];
const ATTRIBUTES = ["class", "dir", "role", "aria-label", "data-series", "data-image", "data-frame", "data-view", "data-absent"];

/** @type {Promise<Event> | null} */
let styled = null;

/** Load the style sheet of reports, once. */
export function loadStyle() {
  return (styled ??= new Promise((resolve) => {
    const href = new URL("../reports.css", import.meta.url);
    document.head.append(Object.assign(document.createElement("link"), { rel: "stylesheet", href, onload: resolve, onerror: resolve }));
  }));
}

/**
 * @param {Node} node
 * @returns {HTMLElement | string}
 */
function inertCopy(node) {
  if (!(node instanceof Element) || !ELEMENTS.includes(node.localName)) return node.textContent ?? "";
  const copy = document.createElement(node.localName);
  for (const { name, value } of node.attributes) if (ATTRIBUTES.includes(name)) copy.setAttribute(name, value);
  copy.append(...[...node.childNodes].map(inertCopy));
  return copy;
}

/**
 * The nodes of a report. A link's HTML is another clinic's, which must not put forms or links on this site.
 * @param {string} html
 */
export const parseReport = (html) => [...new DOMParser().parseFromString(html, "text/html").body.childNodes].map(inertCopy);

/**
 * The frame as `Frames` has loaded it, or with its `error`.
 * @param {Frames} frames
 * @param {{instance: {study: string, series: string, uid: string}, number: number, isSingle: boolean}} frame
 */
function load(frames, frame) {
  return frames.get(frame) ?? new Promise((resolve) => {
    const stop = frames.onLoaded((/** @type {string} */ key, /** @type {object} */ loaded) => {
      if (key !== keyOf(frame)) return;
      stop();
      resolve(loaded);
    });
    frames.wantLater(frame);
  });
}

/**
 * Draw the key images in an element. With `showImage`, their captions are buttons that call it with UID, frame and view.
 * @param {Element} place
 * @param {string} study
 * @param {Frames} frames
 * @param {(uid: string, frame: number, view: KeyView | null) => void} [showImage]
 */
export function showKeyImages(place, study, frames, showImage) {
  /** @param {Figure} figure */
  const show = async (figure) => {
    const { series, image: uid, frame, view } = figure.dataset;
    if (showImage) {
      const caption = figure.nextElementSibling;
      const onclick = () => showImage(uid, Number(frame), JSON.parse(view));
      caption.replaceChildren(Object.assign(document.createElement("button"), { type: "button", textContent: caption.textContent, onclick }));
    }
    const loaded = await load(frames, { instance: { study, series, uid }, number: Number(frame) || 1, isSingle: frame === "0" });
    if (!loaded.pixels) return showAbsent(figure);
    const { window: chosen, inverted } = viewOf(figure, loaded.document);
    const window = chosen ?? defaultWindow(loaded);
    drawKeyImage(figure, render(loaded, { window, inverted }, new OffscreenCanvas(1, 1)), loaded.document);
  };
  return Promise.all(figuresIn(place).map((figure) => show(figure).catch(() => showAbsent(figure))));
}
