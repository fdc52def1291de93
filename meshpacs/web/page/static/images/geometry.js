/**
 * Computes distances, angles, pixel values and ellipses. A point is a column and a row from a corner.
 *
 * An ellipse gives the area, and the mean and standard deviation of the pixels whose centres are inside
 * it.
 */

import { items, number, numbers, spacing, text } from "./attributes.js";
import { modalityValue } from "./drawing.js";

/** Modalities whose images are shadows, and so are larger than the anatomy. */
const PROJECTIONS = ["CR", "DX", "MG", "XA", "RF", "IO", "PX", "RG"];

const CENTIMETRES = 3; // Physical Units X Direction and Y Direction (PS3.3 C.8.5.5.1.15)

function pair(document, tag) {
  const found = numbers(document, tag);
  return found.length === 2 && found.every((each) => each > 0) ? found : null;
}

/** The spacing of the ultrasound regions that contain all points, if they agree (PS3.3 C.8.5.5). */
function regionSpacing(regions, points) {
  const contains = (region, [x, y]) =>
    x >= number(region, "00186018") &&
    y >= number(region, "0018601A") &&
    x <= number(region, "0018601C") + 1 &&
    y <= number(region, "0018601E") + 1;
  const [first, ...others] = regions
    .filter((region) => ["00186024", "00186026"].every((tag) => number(region, tag) === CENTIMETRES))
    .filter((region) => points.every((point) => contains(region, point)))
    .map((region) => ["0018602E", "0018602C"].map((tag) => 10 * Math.abs(number(region, tag))))
    .filter((found) => found.every(Boolean));
  const agrees = (other) => other.every((each, i) => Math.abs(each / first[i] - 1) < 0.001);
  return first && others.every(agrees) ? first : null;
}

/** How much larger the anatomy is at the detector; 0 if that is not known (PS3.3 C.8.11.5). */
function magnification(document) {
  const distances = number(document, "00181110") / number(document, "00181111");
  return [number(document, "00181114"), distances].find((each) => each >= 1 && each < 10) ?? 0;
}

/**
 * The scale of a frame at these points: {mm, basis, factor}. `mm` are the distances between rows and
 * between columns; null if there are none. `basis` names the text that says how far to trust them.
 * The first that applies counts: ultrasound regions, a calibrated Pixel Spacing, the detector's spacing
 * divided by any known magnification, and any other Pixel Spacing.
 */
export function scaleAt(document, points) {
  const regions = items(document, "00186011");
  if (regions.length) {
    const mm = regionSpacing(regions, points);
    return { mm, basis: mm ? "" : "outside" };
  }
  // PS3.3 10.7.1.1: Pixel Spacing is corrected if it says so, or differs from that of the detector.
  const own = pair(document, "00280030");
  const detector = pair(document, "00181164") ?? pair(document, "00182010");
  const differs = own && detector && own.some((each, i) => Math.abs(each / detector[i] - 1) > 0.001);
  if (differs || (own && text(document, "00280A02"))) return { mm: own, basis: "calibrated" };
  if (detector) {
    const factor = magnification(document);
    if (!factor) return { mm: detector, basis: "detector" };
    return { mm: detector.map((each) => each / factor), basis: "magnified", factor };
  }
  if (!own) return { mm: null, basis: "none" };
  const isScout = (document["00080008"]?.Value ?? []).includes("LOCALIZER");
  const modality = text(document, "00080060");
  const isProjection = PROJECTIONS.includes(modality) || (modality === "CT" && isScout);
  return { mm: own, basis: isProjection ? "unknown" : "" };
}

const between = ([x1, y1], [x2, y2], [down, across]) => [(x2 - x1) * across, (y2 - y1) * down];

/** The distance between two points: {value, unit}, and the scale. */
export function distance(document, points) {
  const scale = scaleAt(document, points);
  const value = Math.hypot(...between(...points, scale.mm ?? [1, 1]));
  return { value, unit: scale.mm ? "mm" : "px", ...scale };
}

/** The angle at the second of three points, in degrees. Pixels need not be square. */
export function angle(document, [one, vertex, other]) {
  const mm = scaleAt(document, [one, vertex, other]).mm ?? spacing(document);
  const [[x1, y1], [x2, y2]] = [one, other].map((end) => between(vertex, end, mm));
  return (Math.abs(Math.atan2(x1 * y2 - y1 * x2, x1 * x2 + y1 * y2)) * 180) / Math.PI;
}

/** The values of the pixel at a point of a loaded frame: {values, unit}; three for a colour. */
export function pixelValue({ pixels, samples, format, look, document }, [x, y]) {
  const inside = (part, size) => Math.min(Math.max(Math.floor(part), 0), size - 1);
  const at = samples * (inside(y, format.rows) * format.columns + inside(x, format.columns));
  if (samples === 3) return { values: [...pixels.slice(at, at + 3)], unit: "RGB" };
  return { values: [modalityValue(look.modality, pixels[at])], unit: unitOf(document) };
}

function unitOf(document) {
  // Without Rescale Type, a CT has Hounsfield units (PS3.3 C.8.2.1). "US" means unspecified, as does Philips' word.
  const isCt = text(document, "00080060") === "CT" && "00281052" in document;
  const unit = text(document, "00541001") || text(document, "00281054") || (isCt ? "HU" : "");
  return ["US", "normalized"].includes(unit) ? "" : unit;
}

/**
 * The ellipse in the box between two points of a loaded frame: {area, areaUnit}, and the scale. A grey
 * image has `mean`, `deviation` and `unit`, too, of the pixels whose centres are inside.
 */
export function ellipse({ pixels, samples, format, look, document }, points) {
  const [[x1, y1], [x2, y2]] = points;
  const [x, y, across, down] = [(x1 + x2) / 2, (y1 + y2) / 2, Math.abs(x2 - x1) / 2, Math.abs(y2 - y1) / 2];
  const scale = scaleAt(document, points);
  const [rowMm, columnMm] = scale.mm ?? [1, 1];
  const size = { area: Math.PI * across * columnMm * down * rowMm, areaUnit: scale.mm ? "mm²" : "px²", ...scale };
  if (samples === 3 || look.palette) return size;
  let [count, mean, squares] = [0, 0, 0];
  for (let row = Math.max(Math.floor(y - down), 0); row < Math.min(y + down, format.rows); row++) {
    for (let column = Math.max(Math.floor(x - across), 0); column < Math.min(x + across, format.columns); column++) {
      if (!(((column + 0.5 - x) / across) ** 2 + ((row + 0.5 - y) / down) ** 2 <= 1)) continue;
      const value = modalityValue(look.modality, pixels[row * format.columns + column]);
      const step = value - mean; // Welford's way, which loses no digits
      mean += step / ++count;
      squares += step * (value - mean);
    }
  }
  return count ? { ...size, mean, deviation: Math.sqrt(squares / count), unit: unitOf(document) } : size;
}
