/** The button of a series: its middle image, its name and the number of images. */

import { sideAndView, spacing } from "./attributes.js";
import { defaultWindow, render } from "./drawing.js";

const SIZE = 176;

/** The index of the middle frame of a stack, or of its first volume. */
export function middleOf(frames) {
  const first = frames.flatMap(({ names }, i) => (String(names) === String(frames[0].names) ? [i] : []));
  return first[(first.length - 1) >> 1];
}

export class Thumbnail {
  #frames;
  #texts;
  #picture = document.createElement("canvas");
  #isDrawn = false;

  /** `series` is an entry of `Study`. */
  constructor(series, frames, texts) {
    this.series = series;
    this.#frames = frames;
    this.#texts = texts;
    const isImage = series.kind === "image";
    if (!isImage) this.#picture = this.#symbol(series.kind);
    if (series.modality === "KO") this.#picture.textContent = "★";
    const title = document.createElement("span");
    title.textContent = [series.modality, series.title, series.part, series.clip && texts.clip].filter(Boolean).join(" · ");
    const count = document.createElement("small");
    count.textContent = `(${series.frames.length})`;
    this.button = document.createElement("button");
    this.button.type = "button";
    this.button.append(this.#picture, title, " ", count);
    if (!isImage) return;
    /** The frame that it shows; none for a document. */
    this.frame = series.frames[middleOf(series.frames)];
    this.show();
  }

  /** Say that so many of the series' images are new, if any. */
  markNew(count) {
    const isPart = count < this.series.instances.length;
    const textContent = isPart ? `${this.#texts.new}: ${count}` : this.#texts.new;
    this.button.querySelector("mark")?.remove();
    if (count) this.button.append(" ", Object.assign(document.createElement("mark"), { textContent }));
  }

  #symbol(kind) {
    const symbol = document.createElement("i");
    symbol.textContent = this.#texts[`kind_${kind}`];
    return symbol;
  }

  /** Load the image, after all that is looked at. */
  load() {
    if (!this.frame) return;
    if (this.#frames.get(this.frame)) this.show();
    else this.#frames.wantLater(this.frame);
  }

  /** Draw the image if it is loaded. */
  show() {
    const loaded = this.#frames.get(this.frame);
    if (this.#isDrawn || !loaded || loaded.error) return;
    this.#isDrawn = true;
    if (loaded.isVideo) this.#picture.replaceWith(this.#symbol("video"));
    else this.#draw(loaded);
    const side = this.series.frames.length === 1 && sideAndView(loaded.document);
    if (side) this.button.querySelector("span").append(` · ${side.replace(" ", "\u00a0")}`);
  }

  #draw(loaded) {
    const { rows, columns, inverted } = loaded.format;
    const whole = render(loaded, { window: defaultWindow(loaded), inverted }, new OffscreenCanvas(1, 1));
    this.#picture.width = this.#picture.height = SIZE;
    const [vertical, horizontal] = spacing(loaded.document);
    const scale = SIZE / Math.max(columns * horizontal, rows * vertical);
    const [width, height] = [columns * horizontal * scale, rows * vertical * scale];
    const context = this.#picture.getContext("2d");
    context.imageSmoothingQuality = "high";
    context.drawImage(whole, (SIZE - width) / 2, (SIZE - height) / 2, width, height);
  }
}
