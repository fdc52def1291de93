/** The scroll bar of a picture: its position, which images have arrived, gaps and key images. */

const MOST_STEPS = 200; // of the track; each stands for some images of a longer stack

/** Of the images in one step, the first of these states counts: red, yellow, dark or light. */
const STATES = ["missing", "key", "waiting", "arrived"];

export class ScrollBar {
  #input;

  constructor(picture) {
    this.#input = picture.element.querySelector(".scroll-bar");
    this.#input.addEventListener("input", () => picture.go(this.#input.valueAsNumber - 1));
    this.#input.addEventListener("pointerup", () => picture.element.focus()); // for its keys
  }

  /** `stateOf` gives one of `STATES` for a frame and its index. */
  paint({ stack, index }, stateOf) {
    const input = this.#input;
    input.hidden = stack.length < 2;
    if (input.hidden) return;
    Object.assign(input, { max: stack.length, value: index + 1 });
    const count = Math.min(stack.length, MOST_STEPS);
    const ranks = new Array(count).fill(STATES.length);
    stack.forEach((frame, i) => {
      const step = Math.floor((i * count) / stack.length);
      ranks[step] = Math.min(ranks[step], STATES.indexOf(stateOf(frame, i)));
    });
    const stops = ranks.map((rank, i) => (rank === ranks[i + 1] ? "" : `var(--${STATES[rank]}) 0 ${(100 * (i + 1)) / count}%`));
    input.style.setProperty("--track", `linear-gradient(${stops.filter(Boolean)})`);
  }
}
