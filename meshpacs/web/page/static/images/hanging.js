/**
 * Chooses what the panes show at first: radiographs and mammograms in their usual places, and priors.
 *
 * Two radiographs open side by side, the frontal or right one first. A mammography has CC above MLO, and
 * the right breast on the left. A prior opens with the series most like the one shown, which keeps its
 * slice and window. Two CTs share their window. Closing a prior brings the pane's former series back.
 */

import { sideAndView, values } from "./attributes.js";
import { isParallel } from "./planes.js";

const PROJECTIONS = ["CR", "DX", "MG"];
const MOST_PROJECTIONS = 24;

/** The right breast is on the left, and the chest walls meet. Each has its Patient Orientation. */
const MAMMOGRAMS = { "R CC": "PL", "L CC": "AR", "R MLO": "PF", "L MLO": "AF" };
const OPPOSITES = ["AP", "PA", "LR", "RL", "HF", "FH"];

const FOR_PROCESSING = /^1\.2\.840\.10008\.5\.1\.4\.1\.1\.1\.[123]\.1$/;

/** The radiographs and mammograms of a study, as {series, index}. */
export function projectionsOf({ series: all }) {
  const found = all
    .filter(({ kind, modality, clip }) => kind === "image" && !clip && PROJECTIONS.includes(modality))
    .flatMap((series) => series.frames.map((_, index) => ({ series, index })));
  return found.length <= MOST_PROJECTIONS ? found : [];
}

/** The same images with their `document` and `name`, such as "R MLO", except raw ones. */
export async function named(images, source) {
  const describe = async (image) => {
    const document = await source.metadata(image.series.frames[image.index].instance);
    return { ...image, document, name: sideAndView(document) };
  };
  const all = await Promise.all(images.map(describe)).catch(() => []); // each picture says what is wrong
  return all.filter(({ document }) => !FOR_PROCESSING.test(values(document, "00080016")[0]));
}

/** How a mammogram is mirrored and turned into its usual orientation. */
export function usualLook({ name, document }) {
  const isOpposite = (i) => OPPOSITES.includes(`${MAMMOGRAMS[name]?.[i]}${values(document, "00200020")[i]?.[0]}`);
  return { mirrored: isOpposite(0) !== isOpposite(1), turns: isOpposite(1) ? 2 : 0, isUsual: true };
}

/** The named images for two or four panes; empty if they have no usual places. A repeated view counts last. */
export function hang(images) {
  const views = Object.keys(MAMMOGRAMS).map((view) => images.findLast(({ name }) => name === view));
  const found = views.filter(Boolean);
  if (found.length > 1) return found.length > 2 ? views : found;
  const rank = ({ name }) => 2 * /\b(LL|RL|LAT)/i.test(name) + /^L\b/.test(name); // frontal first, then right
  return images.length === 2 ? [...images].sort((one, other) => rank(one) - rank(other)) : [];
}

/** The series of a prior that is most like one of the study. */
export function counterpart(prior, series) {
  const likeness = (other) =>
    other.kind !== series?.kind || other.modality !== series.modality
      ? 0
      : 1 + 4 * isParallel(other.normal, series.normal) + 2 * (other.title === series.title) + (other.part === series.part);
  return prior.series.reduce((best, each) => (likeness(each) > likeness(best) ? each : best), prior.main);
}
