/** Shows annotations and the leader's pointer, and lets a user draw and remove annotations. */

import { draw, element } from "../images/annotations.js";

const LEAST_PIXELS = 4; // a shorter line is a click

/** The name of an image in an annotation: its SOP Instance UID and the number of the frame. */
const isOn = (frame, { image, frame: number }) =>
  frame?.instance.uid === image && frame.number === number;

export class Annotations {
  /** Annotations as in PROTOCOL 15.6. */
  all = [];
  /** Where another person points: {image, frame, pointer}. */
  pointing = null;
  /** Whether the annotations can be removed. */
  canRemove = false;
  /** Called with all annotations after a user has drawn or removed one. */
  onChange = () => {};
  /** Called when drawing begins or ends. */
  onTool = () => {};
  #texts;
  #layers = new Map(); // above the canvas of each picture
  #tool = "";
  #begun = null; // the annotation that is being drawn
  #asked = null; // {annotation, input, picture}: the annotation whose text is being typed

  constructor(texts) {
    this.#texts = texts;
  }

  #layerOf(picture) {
    if (this.#layers.has(picture)) return this.#layers.get(picture);
    const layer = Object.assign(document.createElement("div"), { className: "annotations" });
    layer.append(element("svg", { "aria-hidden": true }), document.createElement("div"));
    picture.element.querySelector(".annotations").after(layer);
    layer.addEventListener("pointerdown", (event) => this.#begin(picture, event));
    layer.addEventListener("pointermove", (event) => this.#drag(picture, event));
    layer.addEventListener("pointerup", () => this.#end(picture));
    layer.addEventListener("pointercancel", () => this.use(""));
    this.#layers.set(picture, layer);
    return layer;
  }

  /** The shape that is drawn next; empty if none. */
  get tool() {
    return this.#tool;
  }

  /** Let the user draw one annotation of this shape. */
  use(shape) {
    this.#tool = shape;
    this.#begun = null;
    this.paint();
    this.onTool();
  }

  /** Draw all annotations of the image in a picture, or in all. */
  paint(picture) {
    if (!picture) return this.#layers.forEach((_, each) => this.paint(each));
    const [frame, layer] = [picture.drawnFrame, this.#layerOf(picture)];
    layer.classList.toggle("drawing", Boolean(this.#tool));
    if (this.#asked?.picture === picture && !isOn(frame, this.#asked.annotation)) this.#asked.input.blur();
    const here = this.all.filter((annotation) => isOn(frame, annotation));
    const drawn = this.#begun && isOn(frame, this.#begun) ? [...here, this.#begun] : here;
    const shapes = drawn.map((annotation) => draw(picture, annotation));
    if (this.pointing?.pointer && isOn(frame, this.pointing)) {
      const [cx, cy] = picture.toPicture(this.pointing.pointer);
      shapes.push(element("circle", { cx, cy, r: 7, class: "pointer" }));
    }
    layer.children[0].replaceChildren(...shapes);
    layer.children[1].replaceChildren(
      ...(this.canRemove ? here : []).map((annotation) => this.#button(picture, annotation)),
    );
  }

  #button(picture, annotation) {
    const button = document.createElement("button");
    const [x, y] = picture.toPicture(annotation.points[0]);
    const title = this.#texts.remove_annotation;
    Object.assign(button, { type: "button", textContent: "×", title });
    button.setAttribute("aria-label", title);
    button.style.translate = `${x}px ${y}px`;
    button.addEventListener("click", () =>
      this.#change(this.all.filter((each) => each !== annotation)),
    );
    return button;
  }

  #change(annotations) {
    this.all = annotations;
    this.paint();
    this.onChange(annotations);
  }

  // ------------------------------------------------------------ drawing

  #pointOf(picture, { clientX, clientY }) {
    const { left, top } = this.#layerOf(picture).getBoundingClientRect();
    return picture.toImage([clientX - left, clientY - top]);
  }

  #begin(picture, event) {
    const frame = picture.drawnFrame;
    if (!this.#tool || !frame || event.target !== this.#layerOf(picture)) return;
    event.preventDefault();
    picture.onChange("active");
    this.#layerOf(picture).setPointerCapture(event.pointerId);
    const point = this.#pointOf(picture, event);
    const points = this.#tool === "text" ? [point] : [point, point];
    const { instance, number } = frame;
    this.#begun = { image: instance.uid, frame: number, shape: this.#tool, points, text: "" };
  }

  #drag(picture, event) {
    if (!this.#begun || this.#begun.shape === "text" || !isOn(picture.drawnFrame, this.#begun)) return;
    this.#begun.points[1] = this.#pointOf(picture, event);
    this.paint();
  }

  #end(picture) {
    const annotation = this.#begun;
    if (!annotation || !isOn(picture.drawnFrame, annotation)) return void (this.#begun = null); // another image is shown
    if (annotation.shape === "text") {
      this.#ask(picture, annotation);
      return;
    }
    const [[x1, y1], [x2, y2]] = annotation.points.map((point) => picture.toPicture(point));
    if (Math.hypot(x2 - x1, y2 - y1) >= LEAST_PIXELS) this.#add(annotation);
    else this.#begun = null;
  }

  #add(annotation) {
    this.use("");
    this.#change([...this.all, annotation]);
  }

  /** Let the user type the text of an annotation at its place. */
  #ask(picture, annotation) {
    this.use("");
    const input = document.createElement("input");
    const [x, y] = picture.toPicture(annotation.points[0]);
    input.maxLength = 64;
    input.setAttribute("aria-label", this.#texts.annotation_text);
    const end = () => {
      if (!this.#asked) return;
      const text = input.value.trim();
      this.#asked = null;
      input.remove();
      if (text) this.#add({ ...annotation, text });
    };
    input.onblur = end;
    input.addEventListener("keydown", ({ key }) => {
      if (key === "Escape") input.value = "";
      if (key === "Escape" || key === "Enter") end();
    });
    this.#layerOf(picture).append(input);
    const most = this.#layerOf(picture).clientWidth - input.offsetWidth; // else the picture moves aside
    input.style.translate = `${Math.max(0, Math.min(x, most))}px ${y}px`;
    this.#asked = { annotation, input, picture };
    input.focus();
  }
}
