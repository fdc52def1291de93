// Decodes and draws frames with the page's own modules, for test_image_decoding.py.
//
// Reads a list of {metadata, frame, syntax, data} from standard input. `data` is base64, as are the
// pixels and the RGBA image in the list that it prints.

import { readFileSync } from "node:fs";
import { createRequire } from "node:module";

globalThis.require = createRequire(import.meta.url); // scripts of Emscripten use it to read files
globalThis.__dirname = ".";

const folder = new URL("../../../meshpacs/web/page/static/images/", import.meta.url);
const { inlineBytes, modality, ofFrame, overlays, padding, palette, pixelFormat } =
  await import(new URL("attributes.js", folder));
const { decodeFrame } = await import(new URL("decoding.js", folder));
const { draw, drawOverlay, defaultWindow } = await import(new URL("drawing.js", folder));

const base64 = (array) =>
  Buffer.from(array.buffer, array.byteOffset, array.byteLength).toString("base64");

async function show({ metadata, frame, syntax, data }) {
  const attributes = ofFrame(metadata, frame);
  const format = pixelFormat(attributes);
  const bytes = Buffer.from(data, "base64");
  const decoded = await decodeFrame(bytes, syntax, format);
  const { pixels, samples } = decoded;
  const look = { modality: modality(attributes), padding: padding(attributes), inverted: format.inverted };
  if (format.photometric === "PALETTE COLOR") look.palette = palette(attributes);
  look.window = defaultWindow({ document: attributes, format, pixels, look });
  const rgba = new Uint8ClampedArray(format.rows * format.columns * 4);
  draw(decoded, look, rgba);
  const overlay = new Uint8ClampedArray(rgba.length);
  for (const each of overlays(attributes, frame).filter(Boolean)) {
    drawOverlay(each, inlineBytes(attributes[each.tag]), overlay, format.columns);
  }
  return {
    type: pixels.constructor.name.replace("Array", "").toLowerCase(),
    samples,
    pixels: base64(pixels),
    rgba: base64(rgba),
    overlay: base64(overlay),
  };
}

const results = [];
for (const frame of JSON.parse(readFileSync(0, "utf8"))) {
  results.push(await show(frame).catch((error) => ({ error: String(error.stack) })));
}
process.stdout.write(JSON.stringify(results));
