/** Shows one image of a picture after the other, at the speed that the file suggests. */

import { number } from "./attributes.js";

const RATES = ["00082144", "00180040"]; // Recommended Display Frame Rate, Cine Rate
const FRAME_TIME_MS = "00181063";

export class Cine {
  #picture;
  #frames;
  #timer = 0;

  constructor(picture, frames) {
    this.#picture = picture;
    this.#frames = frames;
  }

  get isPlaying() {
    return this.#timer !== 0;
  }

  toggle() {
    const picture = this.#picture;
    if (this.isPlaying || picture.stack.length < 2 || !picture.drawnImage) return this.stop();
    const own = picture.drawnImage.document;
    const rate = RATES.map((tag) => number(own, tag)).find((each) => each > 0);
    const interval = Math.max(number(own, FRAME_TIME_MS) || 1000 / (rate || 15), 10);
    this.#timer = setInterval(() => {
      const next = (picture.index + 1) % picture.stack.length;
      if (this.#frames.get(picture.stack[next])) picture.go(next); // also past one that cannot be shown
      else this.#frames.want(picture, picture.stack, next);
    }, interval);
    picture.onChange("look");
  }

  stop() {
    clearInterval(this.#timer);
    this.#timer = 0;
    this.#picture.onChange("look");
  }
}
