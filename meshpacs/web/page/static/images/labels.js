/**
 * Writes the texts on a picture: whose image it is, what it shows and how.
 *
 * An animal gets no orientation letters, because its axes depend on the body part. A pane says "Prior" for
 * an older study of the timeline's patient, and "Comparison" for any other. It names the owner, if that is
 * known.
 */

import { bValue, edgeLetters, markerText, number, sideAndView, turnedEdges } from "./attributes.js";
import { sliceLocation } from "./planes.js";

const short = (number) => String(Math.round(number * 10) / 10);
const ofWindow = (number, { width }) => (width < 1 ? String(Number(number.toPrecision(3))) : short(number));
const joined = (separator, ...parts) => parts.filter(Boolean).join(separator);

export const sum = (counts) => [...counts].reduce((total, each) => total + each, 0);

/** The part of a study's digest that stands for its patient. */
export const patientOf = (contents) => contents?.digest.split("-")[0];

/** A text from images, between others: written from the right, it leaves their order as it is. */
export const isolate = (text) => text && `\u2068${text}\u2069`;

/** An element whose text is written in its own direction, as names may be from the right. */
function isolated(name, ...content) {
  const element = document.createElement(name);
  const inner = document.createElement("bdi");
  inner.append(...content);
  element.append(inner);
  return element;
}

/** The title and the day of a study. No line breaks inside the day. */
export function titleAndDay({ title, day }) {
  const whole = document.createElement("span");
  Object.assign(whole, { className: "day", textContent: day });
  const before = Object.assign(document.createElement("span"), { className: "title" });
  before.append(isolate(title), day && " · ");
  return [title && before, day && whole].filter(Boolean);
}

/** The names, birth dates and Patient IDs of a study's patients: normally one. */
export const patientsIn = ({ people }) =>
  people.map(({ names, born, number }) => joined(" · ", isolate(names[0]), born, number)).join("; ");

/** What tells a part of a series or a volume from the others, such as "TE 80 ms". */
export const namesText = (names = [], texts) =>
  names.map(([name, value]) => texts[`by_${name}`].replace("{n}", typeof value === "number" ? short(value) : value)).join(" · ");

const MOST_RANGES = 4;

const some = (ranges) => ranges.slice(0, MOST_RANGES).join(", ") + (ranges.length > MOST_RANGES ? ", …" : "");

/** Ascending numbers, with runs such as 9–12. */
function rangesOf(numbers) {
  const runs = [];
  for (const each of numbers) {
    if (runs.at(-1)?.[1] === each - 1) runs.at(-1)[1] = each;
    else runs.push([each, each]);
  }
  return some(runs.map(([first, last]) => (first === last ? first : `${first}–${last}`)));
}

export class Labels {
  #element;
  #texts;

  constructor(element, texts) {
    this.#element = element;
    this.#texts = texts;
  }

  #part(name) {
    return this.#element.querySelector(`[data-part="${name}"]`);
  }

  /** Write the person of an image, the study, and where it is from. */
  describe(person, series) {
    if (!series) return ["who", "where", "prior"].forEach((name) => this.#part(name).replaceChildren());
    const first = document.createElement("span");
    for (const name of person.names) first.append(isolated("b", name), " ");
    first.append(joined(" · ", person.born, person.sex));
    const others = [[person.number], titleAndDay(series.study.contents)].filter(([start]) => start);
    const lines = [first, ...others.map((content) => isolated("span", ...content))];
    this.#part("who").replaceChildren(...lines);
    this.showBadge(series);
    this.#set("where", this.#origin(series));
  }

  showBadge(series) {
    this.#set("prior", series?.study.contents ? series.study.label : "");
  }

  /** The owners of a series, if they are known. A clinic that only holds a copy is never named. */
  #origin({ study: { owners }, here }) {
    if (!owners) return "";
    if (owners.is_ours && here) return this.#texts.here;
    if (owners.is_ours && owners.names.length === 1) return this.#texts.from_copies;
    return this.#texts.from.replace("{clinics}", () => owners.names.join(", "));
  }

  #set(name, text) {
    const part = this.#part(name);
    if (part.textContent !== text) part.textContent = text;
  }

  /** Write what the picture shows. `makers` are lines about its presentation states. */
  write(picture, makers) {
    const texts = this.#texts;
    const { series, stack, index, zoom, orientation, drawnFrame } = picture;
    const { document, isLossy } = picture.drawnImage ?? {};
    if (series) this.#set("where", this.#origin(series)); // the owners may be known later
    const edges = document && turnedEdges(edgeLetters(document), orientation);
    for (const side of ["left", "right", "top", "bottom"]) this.#set(side, edges?.[side] ?? "");
    const side = document ? sideAndView(document) : "";
    this.#set("side", side);
    const marker = document ? markerText(document) : "";
    const annotation = marker && `${texts.own_annotation} ${isolate(marker)}`;
    this.#set("marker", annotation);
    const notes = drawnFrame ? series.study.notesOn(drawnFrame) : [];
    const marked = notes.map(({ title, isRejection }) => (isRejection ? `⚠ ${title}` : joined(": ", `★ ${texts.key_image}`, title)));
    this.#set("key", [...new Set(marked)].join("\n"));
    const place = stack.length ? texts.image_of.replace("{n}", index + 1).replace("{total}", stack.length) : "";
    const title = place && joined(" · ", series.title, series.part, this.#volume(picture));
    this.#set("place", place && joined("\n", ...makers, title, place));
    const window = drawnFrame && picture.shownWindow;
    const values = window?.width ? `W ${ofWindow(window.width, window)}  L ${ofWindow(window.center, window)}` : window?.name;
    const turned = joined(
      " · ",
      document && orientation.mirrored && texts.flipped,
      document && orientation.turns && texts.rotated.replace("{degrees}", 90 * orientation.turns),
    );
    const enlarged = zoom === 1 ? "" : `${texts.zoom} ${short(zoom)}`;
    const ratio = number(document, "00282112");
    const lossy = isLossy && joined(" ", texts.lossy, ratio > 1 && `${Math.round(ratio)}:1`);
    this.#set("slice", document ? this.#slice(document).join("\n") : "");
    this.#set("look", joined("\n", lossy, turned, values, enlarged));
    const label = joined(", ", series?.modality, title, side, annotation, place);
    this.#element.querySelector("canvas").setAttribute("aria-label", label || texts.title);
  }

  /** What tells the drawn frame from the others at its position. A b-value is always worth knowing. */
  #volume({ series, drawnFrame, drawnImage }) {
    const names = drawnFrame?.names ?? [];
    const b = drawnImage && Math.round(bValue(drawnImage.document));
    const isNamed = [...series.names, ...names].some(([name]) => name === "b_value");
    return namesText(b && !isNamed ? [["b_value", b], ...names] : names, this.#texts);
  }

  #slice(document) {
    const sizes = { location: sliceLocation(document), thickness: number(document, "00180050") || undefined };
    const known = Object.entries(sizes).filter(([, mm]) => mm !== undefined);
    return known.map(([name, mm]) => this.#texts[name].replace("{n}", short(mm)));
  }

  /** Name the gaps of a stack, the numbers of its images that cannot be loaded, and an overlay that is not drawn. */
  writeMissing(gaps, failed, lacksOverlay) {
    const count = gaps.reduce((sum, gap) => sum + gap.count, 0);
    const skipped = this.#texts.gaps.replace("{n}", count).replace("{places}", some(gaps.map(({ after }) => after + 1)));
    const unreadable = this.#texts.not_loaded.replace("{places}", rangesOf(failed));
    this.#set("missing", joined("\n", count && skipped, failed.length && unreadable, lacksOverlay && this.#texts.overlay_not_drawn));
  }
}
