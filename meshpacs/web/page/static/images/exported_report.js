/** Draws the key images in an export's `index.html`, from pictures that have their windows already. */

import { ofFrame, pixelFormat, shutter } from "./attributes.js";
import { drawShutter } from "./drawing.js";
import { drawKeyImage, figuresIn, showAbsent, viewOf } from "./key_image.js";

/** @param {import("./key_image.js").Figure} figure */
function show(figure) {
  const picture = /** @type {HTMLImageElement & {dataset: {attributes: string}}} */ (figure.querySelector("img"));
  if (!picture.naturalWidth) return showAbsent(figure);
  const attributes = ofFrame(JSON.parse(picture.dataset.attributes), 1);
  const { columns, rows, inverted } = pixelFormat(attributes);
  const context = /** @type {OffscreenCanvasRenderingContext2D} */ (new OffscreenCanvas(columns, rows).getContext("2d"));
  context.drawImage(picture, 0, 0, columns, rows);
  if (viewOf(figure, attributes).inverted !== inverted) {
    Object.assign(context, { globalCompositeOperation: "difference", fillStyle: "#fff" }).fillRect(0, 0, columns, rows);
    context.globalCompositeOperation = "source-over";
  }
  const displayShutter = shutter(attributes);
  if (displayShutter) drawShutter(displayShutter, context);
  drawKeyImage(figure, context.canvas, attributes);
  figure.parentNode?.querySelector(".undrawn")?.remove();
}

addEventListener("load", () => figuresIn(document).forEach(show));
