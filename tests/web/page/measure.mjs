// Measures with the page's own modules, for test_measurements.py.
//
// Reads a list of [what, metadata, ...arguments] from standard input, and prints the results.

import { readFileSync } from "node:fs";

const folder = new URL("../../../meshpacs/web/page/static/images/", import.meta.url);
const { edgeLetters, items, modality, ofFrame, pixelFormat, turnedEdges } = await import(new URL("attributes.js", folder));
const { angle, distance, ellipse } = await import(new URL("geometry.js", folder));
const { readWaveform } = await import(new URL("ecg.js", folder));

const functions = {
  distance: (metadata, points, frame) => distance(ofFrame(metadata, frame), points),
  angle,
  ellipse: (document, pixels, points) =>
    ellipse({ document, pixels, samples: 1, format: pixelFormat(document), look: { modality: modality(document) } }, points),
  edges: (metadata, look) => turnedEdges(edgeLetters(metadata), look),
  waveform: (metadata) => readWaveform(items(metadata, "54000100")[0]),
};
const asked = JSON.parse(readFileSync(0, "utf8"));
console.log(JSON.stringify(asked.map(([what, ...given]) => functions[what](...given))));
