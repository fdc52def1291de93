/** Moves a picture with mouse, touch and keys. */

import { POINTS } from "./measurements.js";

const CURSOR_STEP = 10; // CSS pixels
const WHEEL_STEP = 40; // CSS pixels that a touchpad scrolls for one image
const PIXELS_PER_IMAGE = 8;

export class Input {
  #picture;
  #element;
  #pointers = new Map();
  #wheel = 0;

  /** `element` has the canvas of the picture in it. */
  constructor(picture, element) {
    this.#picture = picture;
    this.#element = element;
    const canvas = element.querySelector("canvas");
    element.addEventListener("wheel", (event) => this.#onWheel(event), { passive: false });
    element.addEventListener("keydown", (event) => this.#onKey(event));
    canvas.addEventListener("pointerdown", (event) => this.#onPointerDown(event, canvas));
    canvas.addEventListener("pointermove", (event) => this.#onPointerMove(event));
    for (const end of ["pointerup", "pointercancel"]) {
      canvas.addEventListener(end, (event) => this.#onPointerEnd(event));
    }
    canvas.addEventListener("contextmenu", (event) => event.preventDefault());
    canvas.addEventListener("dblclick", () => picture.measurements.isActive || picture.reset());
  }

  #pointOf({ clientX, clientY }) {
    const { left, top } = this.#element.getBoundingClientRect();
    return [clientX - left, clientY - top];
  }

  #onWheel(event) {
    if (!this.#picture.canScroll) return;
    event.preventDefault();
    this.#picture.onChange("active");
    if (document.activeElement.matches(".picture")) this.#element.focus(); // keys go to the active pane
    if (event.ctrlKey) {
      this.#picture.zoomBy(Math.exp(-event.deltaY / 200));
      return;
    }
    // A notch has 100 or 120 pixels, some lines or a page. So no event moves by more than one image.
    const isInPixels = event.deltaMode === WheelEvent.DOM_DELTA_PIXEL;
    const pixels = isInPixels ? event.deltaY : Math.sign(event.deltaY) * WHEEL_STEP;
    this.#wheel = pixels * this.#wheel < 0 ? pixels : this.#wheel + pixels;
    if (Math.abs(this.#wheel) < WHEEL_STEP) return;
    this.#scroll(Math.sign(this.#wheel));
    this.#wheel = 0;
  }

  #scroll(steps) {
    if (steps) this.#picture.go(this.#picture.index + steps);
  }

  #onPointerDown(event, canvas) {
    event.preventDefault();
    this.#element.focus();
    canvas.setPointerCapture(event.pointerId);
    const isMoving = event.button === 1 || event.shiftKey;
    const mode = event.button === 2 ? "zoom" : isMoving ? "pan" : this.#picture.mode;
    this.#pointers.set(event.pointerId, { x: event.clientX, y: event.clientY, mode, rest: 0 });
    const { measurements } = this.#picture;
    if (this.#pointers.size > 1) measurements.cancel(); // two fingers zoom
    else if (mode in POINTS) measurements.press(this.#pointOf(event), event.pointerType === "touch");
  }

  #onPointerEnd({ pointerId, type }) {
    const mode = this.#pointers.get(pointerId)?.mode;
    this.#pointers.delete(pointerId);
    if (type === "pointercancel") this.#picture.measurements.cancel();
    else if (mode in POINTS) this.#picture.measurements.release();
  }

  #onPointerMove(event) {
    const { pointerId, clientX, clientY } = event;
    const pointer = this.#pointers.get(pointerId);
    if (!pointer || pointer.mode in POINTS) this.#picture.measurements.moveTo(this.#pointOf(event));
    if (!pointer) return;
    const [x, y] = [clientX - pointer.x, clientY - pointer.y];
    const other = [...this.#pointers.values()].find((each) => each !== pointer);
    if (other) {
      const distance = (at) => Math.hypot(at.x - other.x, at.y - other.y) || 1;
      this.#picture.move(x / 2, y / 2);
      this.#picture.zoomBy(distance({ x: clientX, y: clientY }) / distance(pointer));
    } else this.#drag(pointer, x, y);
    Object.assign(pointer, { x: clientX, y: clientY });
  }

  #drag(pointer, x, y) {
    if (pointer.mode === "scroll") {
      const moved = pointer.rest + (Math.abs(x) > Math.abs(y) ? -x : y);
      const steps = Math.trunc(moved / PIXELS_PER_IMAGE);
      pointer.rest = moved - steps * PIXELS_PER_IMAGE;
      this.#scroll(steps);
    } else if (pointer.mode === "pan") this.#picture.move(x, y);
    else if (pointer.mode === "zoom") this.#picture.zoomBy(Math.exp(-y / 150));
    else if (pointer.mode === "window") this.#picture.changeWindow(x, y);
  }

  #onKey(event) {
    const picture = this.#picture;
    if (event.ctrlKey || event.metaKey || event.altKey || event.target !== this.#element) return;
    if (!picture.canScroll) return;
    const keys = {
      ArrowDown: () => this.#scroll(1),
      ArrowRight: () => picture.goAcross(1),
      ArrowUp: () => this.#scroll(-1),
      ArrowLeft: () => picture.goAcross(-1),
      PageDown: () => this.#scroll(10),
      PageUp: () => this.#scroll(-10),
      Home: () => picture.go(0),
      End: () => picture.go(picture.stack.length - 1),
      "+": () => picture.zoomBy(1.25),
      "-": () => picture.zoomBy(0.8),
      0: () => picture.reset(),
      i: () => picture.invert(),
      r: () => picture.rotate(1),
      l: () => picture.rotate(-1),
      h: () => picture.flip(false),
      v: () => picture.flip(true),
      d: () => picture.setMode("distance"),
      a: () => picture.setMode("angle"),
      e: () => picture.setMode("ellipse"),
      p: () => picture.setMode("value"),
      Delete: () => picture.measurements.removeLast(),
      Backspace: () => picture.measurements.removeLast(),
      " ": () => picture.cine.toggle(),
    };
    if (picture.measurements.isActive) Object.assign(keys, this.#measuringKeys(event));
    const choice = picture.windows[Number(event.key) - 1];
    const action = keys[event.key] ?? (choice && (() => picture.setWindow(choice.window)));
    if (!action) return;
    event.preventDefault();
    action();
  }

  /** While a user measures, the arrow keys move a cursor, and Enter sets a point there. */
  #measuringKeys({ shiftKey }) {
    const { measurements } = this.#picture;
    const step = shiftKey ? 1 : CURSOR_STEP;
    return {
      ArrowDown: () => measurements.moveCursor(0, step),
      ArrowUp: () => measurements.moveCursor(0, -step),
      ArrowRight: () => measurements.moveCursor(step, 0),
      ArrowLeft: () => measurements.moveCursor(-step, 0),
      PageDown: () => this.#scroll(1),
      PageUp: () => this.#scroll(-1),
      Enter: () => measurements.setAtCursor(),
      Escape: () => (measurements.isBegun ? measurements.cancel() : this.#picture.resetMode()),
    };
  }
}
