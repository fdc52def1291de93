/** Turns decoded pixels into what is seen: modality, window or lookup table, palette. */

import { storedRange, suggestedWindows } from "./attributes.js";

/** The value of a lookup table, scaled to 0 to 255. */
function lookUp({ first, bits, entries }, value) {
  const index = Math.min(Math.max(Math.round(value) - first, 0), entries.length - 1);
  return (entries[index] / (2 ** bits - 1)) * 255;
}

/** The modality value (such as Hounsfield units) of a stored value. */
export function modalityValue({ table, slope, intercept }, stored) {
  if (!table) return stored * slope + intercept;
  const index = Math.min(Math.max(stored - table.first, 0), table.entries.length - 1);
  return table.entries[index];
}

/** The brightness from 0 to 255 of a modality value (PS3.3 C.11.2.1). */
export function brightness(window, value) {
  if (window.table) return lookUp(window.table, value);
  const { center, width, shape } = window;
  if (shape === "SIGMOID") return 255 / (1 + Math.exp((-4 * (value - center)) / width));
  const exact = shape === "LINEAR_EXACT";
  const middle = exact ? center : center - 0.5;
  const span = exact ? width : Math.max(width - 1, 1e-9);
  return Math.min(Math.max(((value - middle) / span + 0.5) * 255, 0), 255);
}

const isPadding = (padding, stored) => Boolean(padding) && stored >= padding[0] && stored <= padding[1];

/** The window that shows all these stored values, except for those outside the image. */
export function fullWindow(pixels, { modality, padding }) {
  let least = Infinity;
  let most = -Infinity;
  for (const stored of pixels) {
    if (isPadding(padding, stored)) continue;
    const value = modalityValue(modality, stored);
    if (value < least) least = value;
    if (value > most) most = value;
  }
  if (least > most) return { center: 0.5, width: 1, shape: "LINEAR_EXACT" };
  return { center: (least + most) / 2, width: most - least || 1, shape: "LINEAR_EXACT" };
}

/** The window of a loaded frame before a user chooses one. Values of 8 bits are usually meant as greys. */
export function defaultWindow({ document, format, pixels, look }) {
  const [suggested] = suggestedWindows(document);
  if (suggested) return suggested;
  if (format.bitsStored > 8) return fullWindow(pixels, look);
  const [lowest, highest] = storedRange(format);
  const possible = Array.from({ length: highest - lowest + 1 }, (_, i) => lowest + i);
  return fullWindow(possible, { modality: look.modality });
}

const OPAQUE = 0xff000000;

function grey(level) {
  const whole = Math.round(level);
  return (OPAQUE | (whole << 16) | (whole << 8) | whole) >>> 0;
}

/** The colour of a stored value. It is never 0, as it is opaque. */
function colourOf(stored, { modality, padding, palette, supplement, window, inverted }) {
  const tables = palette ?? (stored >= supplement?.[0].first && supplement);
  if (tables) {
    const [red, green, blue] = tables.map((table) => Math.round(lookUp(table, stored)));
    return (OPAQUE | (blue << 16) | (green << 8) | red) >>> 0;
  }
  if (isPadding(padding, stored)) return grey(0);
  const level = brightness(window, modalityValue(modality, stored));
  return grey(inverted ? 255 - level : level);
}

/**
 * Draw a frame of `decodeFrame` into the bytes of an RGBA image.
 *
 * `look`: {modality, padding, palette, supplement, window, inverted}; `inverted` also for MONOCHROME1.
 */
export function draw({ pixels, samples }, look, rgba) {
  const target = new Uint32Array(rgba.buffer, rgba.byteOffset, rgba.length / 4);
  const count = Math.min(target.length, pixels.length / samples);
  if (samples === 3) {
    const flip = look.inverted ? 0xffffff : 0;
    for (let i = 0, at = 0; i < count; i++, at += 3) {
      const colour = pixels[at] | (pixels[at + 1] << 8) | (pixels[at + 2] << 16);
      target[i] = (OPAQUE | (colour ^ flip)) >>> 0;
    }
  } else if (pixels.BYTES_PER_ELEMENT <= 2) {
    // As signed numbers, opaque colours are small integers, which need no memory of their own.
    const colours = new Int32Array(65536); // of the values that occur, by their lowest 16 bits
    for (let i = 0; i < count; i++) target[i] = colours[pixels[i] & 0xffff] ||= colourOf(pixels[i], look) | 0;
  } else {
    for (let i = 0; i < count; i++) target[i] = colourOf(pixels[i], look);
  }
}

/** An outline is one pixel wide for so many of its image, to stay visible when that is reduced. */
const PIXELS_PER_LINE = 1024;

/**
 * Draw an overlay in white. `bytes` has a bit for each pixel, `width` is that of the image.
 * A region of interest gets only its outline, because it would hide the area that it marks.
 */
export function drawOverlay({ rows, columns, top, left, firstBit, isRegion }, bytes, rgba, width) {
  const target = new Uint32Array(rgba.buffer, rgba.byteOffset, rgba.length / 4);
  const height = target.length / width;
  const [firstX, endX] = [Math.max(0, left), Math.min(width, left + columns)];
  const [firstY, endY] = [Math.max(0, top), Math.min(height, top + rows)];
  const has = (x, y) => {
    const bit = firstBit + (y - top) * columns + x - left;
    return x >= firstX && x < endX && y >= firstY && y < endY && (bytes[bit >> 3] >> (bit & 7)) & 1;
  };
  const line = Math.ceil(Math.max(width, height) / PIXELS_PER_LINE);
  const isInner = (x, y) => has(x - line, y) && has(x + line, y) && has(x, y - line) && has(x, y + line);
  for (let y = firstY; y < endY; y++) {
    for (let x = firstX; x < endX; x++) {
      if (has(x, y) && !(isRegion && isInner(x, y))) target[y * width + x] = 0xffffffff;
    }
  }
}

/** Cover all that is outside of one of a shutter's shapes. */
export function drawShutter({ shapes, level }, context) {
  context.fillStyle = `rgb(${level} ${level} ${level})`;
  for (const { circle, corners = [] } of shapes) {
    const [outside, inside] = [new Path2D(), new Path2D()];
    if (circle) inside.arc(circle[0], circle[1], Math.abs(circle[2]), 0, 2 * Math.PI);
    for (const corner of corners) inside.lineTo(...corner);
    outside.rect(0, 0, context.canvas.width, context.canvas.height);
    outside.addPath(inside);
    context.fill(outside, "evenodd");
  }
}

/** Draw a loaded frame in its own size, with its overlays. `look` changes its own: see `draw`, and `shutter`. */
export function render(loaded, look, canvas) {
  const { rows, columns } = loaded.format;
  const used = { ...loaded.look, ...look };
  const context = Object.assign(canvas, { width: columns, height: rows }).getContext("2d");
  const image = context.createImageData(columns, rows);
  draw(loaded, used, image.data);
  for (const overlay of loaded.overlays.filter(Boolean)) drawOverlay(overlay, overlay.bytes, image.data, columns);
  context.putImageData(image, 0, 0);
  if (used.shutter) drawShutter(used.shutter, context);
  return canvas;
}
