/** Writes the texts on a picture: whose image it is, what it shows and how. */

import { edgeLetters, turnedEdges } from "./attributes.js";

const short = (number) => String(Math.round(number * 10) / 10);
const joined = (separator, ...parts) => parts.filter(Boolean).join(separator);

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
  return [isolate(title), title && day && " · ", day && whole].filter(Boolean);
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

  /** Write the person of an image, the study, and where it is. */
  describe(person, study, series) {
    const first = document.createElement("span");
    for (const name of person.names) first.append(isolated("b", name), " ");
    first.append(joined(" · ", person.born, person.sex));
    const others = [[person.number], titleAndDay(study)].filter(([start]) => start);
    const lines = [first, ...others.map((content) => isolated("span", ...content))];
    this.#part("who").replaceChildren(...lines);
    const from = this.#texts.from.replace("{clinics}", series.clinics.join(", "));
    this.#part("where").textContent = series.here ? this.#texts.here : from;
  }

  /**
   * Write what the picture shows. `document` has the attributes of the drawn image, if any;
   * `makers` says who has made the annotations on it.
   */
  write(picture, document, window, makers) {
    const edges = document && turnedEdges(edgeLetters(document), picture);
    for (const side of ["left", "right", "top", "bottom"]) {
      this.#part(side).textContent = edges?.[side] ?? "";
    }
    const { series, stack, index, zoom } = picture;
    const place = stack.length
      ? this.#texts.image_of.replace("{n}", index + 1).replace("{total}", stack.length)
      : "";
    this.#part("place").textContent = place && joined("\n", makers, series.title, place);
    const values = window?.width
      ? `W ${short(window.width)}  L ${short(window.center)}`
      : window?.name;
    const turned = joined(
      " · ",
      picture.mirrored && this.#texts.flipped,
      picture.turns && this.#texts.rotated.replace("{degrees}", 90 * picture.turns),
    );
    const enlarged = zoom === 1 ? "" : `${this.#texts.zoom} ${short(zoom)}`;
    this.#part("look").textContent = joined("\n", turned, values, enlarged);
    const label = joined(", ", series?.modality, series?.title, place);
    this.#element.querySelector("canvas").setAttribute("aria-label", label);
  }
}
