/** The picture in one pane: a stack of images that a user scrolls, or a document. */

import { draw, drawingOf, element, makersText } from "./annotations.js";
import * as attributes from "./attributes.js";
import { Cine } from "./cine.js";
import { defaultWindow, fullWindow, render } from "./drawing.js";
import { keyOf } from "./frames.js";
import { Input } from "./input.js";
import { Labels } from "./labels.js";
import { marksOf, Measurements } from "./measurements.js";
import { referenceLine } from "./planes.js";
import { ScrollBar } from "./scroll_bar.js";
import { middleOf } from "./thumbnail.js";

/** Windows for CT, in Hounsfield units: name of the text, centre, width. */
const CT_WINDOWS = [
  ["soft_tissue", 40, 400],
  ["lung", -600, 1500],
  ["bone", 500, 2000],
  ["brain", 40, 80],
];

/** CSS pixels above and below the image for the texts, if there is enough space. */
const MARGINS = { top: 74, bottom: 34, from: 420 };

const FIRST_MODE = matchMedia("(pointer: coarse)").matches ? "scroll" : "window";

const PLAIN = { window: null, inverted: false, zoom: 1, pan: [0, 0], mirrored: false, turns: 0, isUsual: false };
const PROGRESS_MS = 200; // between two states of the scroll bar

const outline = ({ frames }) => `${frames.length} ${keyOf(frames[middleOf(frames)])}`;

const isSame = (one, other) => JSON.stringify(one) === JSON.stringify(other);

function transformed(matrix, [x, y]) {
  const point = matrix.transformPoint({ x, y });
  return [point.x, point.y];
}

export class Picture {
  #viewer;
  #frames;
  #texts;
  #labels;
  #scrollBar;
  #canvas;
  #image = document.createElement("canvas");
  #drawn = null; // {frame, loaded}: what is on the canvas
  #size = [1, 1]; // of the picture, in CSS pixels
  #painting = 0;
  #progress = 0;
  #videos = new Set(); // UIDs of instances whose frames are one stream
  #openedWith = "";
  #keyImage = null; // {key, view, marks}: a frame as a report has it; `view` until that is used
  #documents = ""; // what the shown documents depend on

  /** The `Study` that it shows or waits for, and one of its series; null if there is none. */
  study = null;
  series = null;
  stack = [];
  index = 0;
  mode = FIRST_MODE;
  /** Until a user has touched it, the viewer may choose something else for it. */
  isUsed = false;
  /** Whether presentation states apply, and how the newest one shows the drawn frame. */
  areStatesShown = true;
  presented = null;
  onChange = () => {};

  /** `element` comes from the template. */
  constructor(element, viewer) {
    this.element = element;
    this.#viewer = viewer;
    this.#frames = viewer.frames;
    this.#texts = viewer.texts;
    this.#labels = new Labels(element, viewer.texts);
    this.#scrollBar = new ScrollBar(this);
    this.measurements = new Measurements(this, element, viewer);
    this.cine = new Cine(this, viewer.frames);
    this.#canvas = element.querySelector("canvas");
    this.wait(null);
    this.#frames.onLoaded((key) => {
      if (this.stack.length && key === keyOf(this.frame)) this.#show();
      else if (this.stack.length) this.#paintProgress();
    });
    new ResizeObserver(() => this.paint()).observe(element);
    element.addEventListener("focusin", () => this.onChange("active"));
    for (const type of ["keydown", "pointerdown", "wheel"]) {
      element.addEventListener(type, () => (this.isUsed = Boolean(this.series)), { passive: true, capture: true });
    }
    new Input(this, element);
  }

  // ------------------------------------------------------------ what is shown

  #clear(study, series) {
    Object.assign(this, { study, series, stack: [], index: 0, presented: null });
    [this.#drawn, this.#documents, this.#keyImage] = [null, "", null];
    this.cine.stop();
    this.use(PLAIN);
    this.element.classList.toggle("with-document", Boolean(series) && series.kind !== "image");
    delete this.#part("document").dataset.video;
    this.#part("document").replaceChildren();
    if (series?.kind !== "image") this.#frames.forget(this);
    this.onChange("drawn");
  }

  /** Show nothing until a study is known; null: until a user chooses a series. */
  wait(study) {
    this.#clear(study, null);
    this.isUsed = false;
    this.#labels.describe();
    const text = study ? (!study.contents && study.problem) || this.#texts.loading : this.#texts.empty_pane;
    Object.assign(this.#part("state"), { hidden: false, textContent: text });
  }

  /** Show a series of a study, at an index or else where one begins to look. */
  open(series, index) {
    this.#clear(series.study, series);
    this.setSeries(series);
    this.#openedWith = outline(series);
    this.go(index ?? (series.clip ? 0 : middleOf(this.stack)));
  }

  /** Use a newer list of the same series, without moving. */
  setSeries(series) {
    const shown = this.frame;
    this.series = series;
    if (series.kind !== "image") return this.#showDocuments();
    const isVideo = ({ instance }) => this.#videos.has(instance.uid);
    this.stack = series.frames
      .filter((frame) => frame.number === 1 || !isVideo(frame))
      .map((frame) => (isVideo(frame) ? { ...frame, isSingle: false } : frame));
    if (!shown) return;
    const same = this.stack.findIndex((each) => keyOf(each) === keyOf(shown));
    const near = this.stack.findIndex(({ instance }) => instance.uid === shown.instance.uid);
    this.go(Math.max(same, near, 0));
  }

  /** Whether the stack has other frames or another order than when it was opened. */
  get hasChanged() {
    return this.#openedWith !== outline(this.series);
  }

  async #showDocuments() {
    const { series, study } = this;
    this.#labels.describe(series.frames[0].person, series);
    // A later report can replace this one, and late images can be those that it names.
    const documents = (this.#documents = `${series.key} ${series.frames.length} ${series.kind === "report" && study.contents.count} ${study.contents.versions}`);
    const place = this.#part("document");
    const { showDocuments } = await import("./documents.js");
    if (documents !== this.#documents || place.firstChild?.dataset.documents === documents) return;
    const showImage = (uid, number, view) => this.#viewer.showBeside(this, study.find(uid, number) ?? study.find(uid), view);
    showDocuments(place, series, { frames: this.#frames, texts: this.#texts, loadReports: this.#viewer.loadReports, showImage });
    place.firstChild.dataset.documents = documents;
  }

  /** A hidden pane loads nothing. */
  setVisible(isVisible) {
    this.cine.stop();
    if (isVisible) this.go(this.index);
    else this.#frames.forget(this);
  }

  /** Show the image with this index, or the nearest one. */
  go(index) {
    if (!this.stack.length) return;
    this.index = Math.min(Math.max(index, 0), this.stack.length - 1);
    if (this.element.isConnected) this.#frames.want(this, this.stack, this.index);
    this.#show();
    this.onChange("index");
  }

  /** Show the same slice of the next (1) or previous (-1) volume; without volumes, that image. */
  goAcross(direction) {
    const same = this.stack.flatMap(({ slice }, i) => (slice !== undefined && slice === this.frame.slice ? [i] : []));
    this.go(same.length > 1 ? (same[same.indexOf(this.index) + direction] ?? this.index) : this.index + direction);
  }

  get frame() {
    return this.stack[this.index];
  }

  /** Whether it shows images, on which the tools work. */
  get hasImages() {
    return this.stack.length > 0 && !this.element.classList.contains("with-document");
  }

  get isPrintable() {
    return this.hasImages || ["report", "ecg"].includes(this.series?.kind);
  }

  /** Choose the mode that it has at the beginning. */
  resetMode() {
    this.setMode(FIRST_MODE);
  }

  /** Whether there are several images or videos. */
  get canScroll() {
    return this.hasImages || this.stack.length > 1;
  }

  #part(name) {
    return this.element.querySelector(`[data-part="${name}"]`);
  }

  #show() {
    const loaded = this.#frames.get(this.frame);
    const { uid } = this.frame.instance;
    if (loaded?.isVideo && !this.#videos.has(uid)) {
      this.#videos.add(uid);
      this.setSeries(this.series); // with one place for the video
      return;
    }
    if (loaded?.isVideo) this.#showVideo();
    else this.#hideVideo();
    const state = this.#part("state");
    state.hidden = Boolean(loaded && !loaded.error);
    const error = loaded?.error;
    const reason = this.#texts[error?.reason]?.replace("{format}", error.format);
    state.textContent = error ? (reason ?? error.message) : this.#texts.loading;
    if (loaded?.pixels) {
      this.#drawn = { frame: this.frame, loaded };
      this.#render();
    } else if (loaded?.error || !isSame(this.#drawn?.frame.person, this.frame.person)) {
      this.#drawn = null; // never one person's image with another one's name
    }
    this.element.classList.toggle("waiting", !loaded);
    this.#labels.describe((this.#drawn?.frame ?? this.frame).person, this.series);
    this.onChange("drawn");
  }

  /** Show a player instead of single images. */
  #showVideo() {
    const { instance } = this.frame;
    if (this.#part("document").dataset.video === instance.uid) return;
    const player = Object.assign(document.createElement("video"), { controls: true });
    player.addEventListener("error", () => player.replaceWith(this.#unplayable(player.src)));
    this.#frames.source.video(instance).then((address) => (player.src = address));
    this.#part("document").dataset.video = instance.uid;
    this.#part("document").replaceChildren(player);
    this.element.classList.add("with-document");
  }

  /** What stands in place of a video that the browser cannot play. Staff may download it. */
  #unplayable(href) {
    const notice = Object.assign(document.createElement("p"), { className: "notice", textContent: this.#texts.unplayable });
    if (this.#viewer.view.dataset.user) {
      notice.append(Object.assign(document.createElement("a"), { href, download: "video", textContent: this.#texts.download_video }));
    }
    return notice;
  }

  #hideVideo() {
    if (!this.#part("document").dataset.video) return;
    delete this.#part("document").dataset.video;
    this.#part("document").replaceChildren();
    this.element.classList.remove("with-document");
  }

  // ------------------------------------------------------------ window

  /** The windows that can be chosen: {name, window}. A function computes one that is chosen. */
  get windows() {
    const loaded = this.#drawn?.loaded;
    if (!loaded || loaded.samples === 3 || loaded.look.palette) return [];
    const suggested = attributes.suggestedWindows(loaded.document).map((window, i) => ({
      name:
        window.name || (i ? `${this.#texts.window_of_file} ${i + 1}` : this.#texts.window_of_file),
      window,
    }));
    const ct = attributes.text(loaded.document, "00080060") === "CT" ? CT_WINDOWS : [];
    const usual = ct.map(([name, center, width]) => ({
      name: this.#texts[`window_${name}`],
      window: { center, width, shape: "LINEAR" },
    }));
    return [
      ...suggested,
      ...usual,
      { name: this.#texts.window_full, window: () => this.#fullWindow() },
    ];
  }

  #fullWindow() {
    const { pixels, look } = this.#drawn.loaded;
    return fullWindow(pixels, look);
  }

  get #usedWindow() {
    return this.window ?? this.presented?.window ?? defaultWindow(this.#drawn.loaded);
  }

  /** Use a window for all images; null: what each image suggests. */
  setWindow(window) {
    this.window = typeof window === "function" ? window() : window;
    this.refresh();
    this.onChange("window");
  }

  /** Change width and centre of the window, as the pointer moves. */
  changeWindow(x, y) {
    const window = this.#drawn && this.shownWindow;
    if (!window) return;
    const { center, width } = window.table ? this.#fullWindow() : window;
    const step = Math.max(width / 300, 0.001);
    this.setWindow({
      center: center + y * step,
      width: Math.max(width + x * step, step),
      shape: window.shape === "SIGMOID" ? "SIGMOID" : "LINEAR_EXACT",
    });
  }

  invert() {
    this.inverted = !this.inverted;
    this.refresh();
  }

  /** Enlarge the image by a factor. */
  zoomBy(factor) {
    this.zoom = Math.min(Math.max(this.zoom * factor, 0.2), 30);
    this.paint();
  }

  /** Move the image by CSS pixels. */
  move(x, y) {
    if (!this.#drawn) return;
    const { height } = this.#place();
    this.pan = [this.pan[0] + x / height, this.pan[1] + y / height];
    this.paint();
  }

  /** Turn what is on the screen to the right (1) or to the left (-1). */
  rotate(direction) {
    this.turns = (this.turns + direction + 4) % 4;
    this.pan = [-direction * this.pan[1], direction * this.pan[0]];
    this.refresh();
  }

  /** Let left and right change places on the screen, or top and bottom. */
  flip(isVertical) {
    this.mirrored = !this.mirrored;
    this.turns = ((isVertical ? 6 : 4) - this.turns) % 4;
    this.pan = this.pan.map((part, axis) => (axis === Number(isVertical) ? -part : part));
    this.refresh();
  }

  /** Choose what dragging does: "window", "scroll", "pan", "zoom", or a kind of measurement. */
  setMode(mode) {
    this.mode = mode;
    this.measurements.cancel();
    this.onChange("mode");
  }

  /** Say again whether the study is a prior. */
  showBadge() {
    this.#labels.showBadge(this.series);
  }

  /** Draw the image again, as its look has changed. */
  refresh() {
    if (this.#drawn) this.#render();
    this.paint();
    this.onChange("look");
  }

  /** Show the image as at the beginning. */
  reset() {
    this.use(PLAIN);
    this.onChange("window");
  }

  /** How a user has changed the image. `pan` says how far it is moved, in its heights without zoom. */
  get look() {
    return Object.fromEntries(Object.keys(PLAIN).map((name) => [name, this[name]]));
  }

  use(look) {
    Object.assign(this, look);
    this.refresh();
  }

  /** Apply the study's presentation states, or not. */
  showStates(areShown) {
    this.areStatesShown = areShown;
    this.refresh();
  }

  /** How the image is mirrored and then turned: by a presentation state, and then by the user. */
  get orientation() {
    const { mirrored = false, turns = 0 } = this.presented ?? {};
    return { mirrored: this.mirrored !== mirrored, turns: (this.turns + (this.mirrored ? -turns : turns)) & 3 };
  }

  get #isInverted() {
    return this.inverted !== (this.presented?.inverted ?? this.#drawn.loaded.format.inverted);
  }

  /** The drawn frame as it is seen, for a report: a `KeyView` of the node, without the user's measurements. */
  get keyView() {
    const { columns, rows } = this.#drawn.loaded.format;
    const corners = [[0, 0], this.#size].map((corner) => this.toImage(corner));
    const area = corners.map((corner) => corner.map((part, axis) => Math.min(Math.max(part, 0), axis ? rows : columns)));
    const { center, width, shape } = this.shownWindow ?? {};
    const marks = this.areStatesShown ? this.study.states.marksOn(this.#drawn.frame) : [];
    return { area, window: width ? { center, width, shape } : null, inverted: this.#isInverted, ...this.orientation, marks };
  }

  /** Show the wanted frame as a report has it, as soon as it is drawn. */
  showKeyImage(view) {
    this.#keyImage = { key: keyOf(this.frame), view, marks: view.marks };
    this.paint();
  }

  #useKeyView({ area, window, inverted, mirrored, turns }) {
    this.use(PLAIN);
    const usual = this.orientation;
    const flips = mirrored !== usual.mirrored;
    this.use({ window, inverted: inverted !== this.#isInverted, mirrored: flips, turns: (turns + (flips ? usual.turns : -usual.turns)) & 3 });
    const { columns, rows } = this.#drawn.loaded.format;
    const sizeOf = (corners) => [0, 1].map((axis) => Math.abs(this.toPicture(corners[0])[axis] - this.toPicture(corners[1])[axis]));
    const [part, whole] = [area, [[0, 0], [columns, rows]]].map(sizeOf);
    if (part.every((side, axis) => side > whole[axis] - 1)) return;
    this.zoomBy(Math.min(...part.map((side, axis) => this.#size[axis] / side)));
    const [x, y] = this.toPicture([0, 1].map((axis) => (area[0][axis] + area[1][axis]) / 2));
    this.move(this.#size[0] / 2 - x, this.#size[1] / 2 - y);
  }

  /** The marks of the key image that is drawn, unless they are there anyway. */
  #keyMarks(shown) {
    const { key, view, marks } = this.#keyImage ?? {};
    if (!this.#drawn || key !== keyOf(this.#drawn.frame)) return [];
    if (view) this.#useKeyView(view);
    this.#keyImage.view = null;
    const own = this.#viewer.measured.on(this.#drawn.frame).flatMap(marksOf).map(drawingOf);
    const known = [...shown, ...own].map(({ points }) => String(points));
    return marks.filter(({ points }) => !known.includes(String(points)));
  }

  // ------------------------------------------------------------ drawing

  /** Draw the frame in its own size. */
  #render() {
    const { frame, loaded } = this.#drawn;
    const { rows, columns } = loaded.format;
    if (!rows || !columns) return;
    this.presented = this.areStatesShown ? this.study.states.lookOf(frame, loaded.document) : null;
    // The state already turns a mammogram into its usual orientation.
    if (this.isUsual && (this.presented?.mirrored || this.presented?.turns)) Object.assign(this, { mirrored: false, turns: 0, isUsual: false });
    const isGrey = loaded.samples === 1 && !loaded.look.palette;
    this.shownWindow = isGrey ? this.#usedWindow : null;
    const inverted = this.#isInverted;
    const shutter = this.presented?.shutter ?? loaded.look.shutter;
    render(loaded, { window: this.shownWindow, inverted, shutter }, this.#image);
  }

  /** Where the image is: the matrix from column and row to CSS pixels, its height without zoom. */
  #place() {
    const [vertical, horizontal] = attributes.spacing(this.#drawn.loaded.document);
    const ratio = horizontal / vertical;
    const [width, height] = this.#size;
    const [top, bottom] = height >= MARGINS.from ? [MARGINS.top, MARGINS.bottom] : [0, 0];
    const { width: columns, height: rows } = this.#image;
    const { mirrored, turns } = this.orientation;
    const [across, down] = turns % 2 ? [rows, columns * ratio] : [columns * ratio, rows];
    const fitting = Math.min(width / across, (height - top - bottom) / down);
    const [x, y] = this.pan.map((part) => part * fitting * rows);
    const matrix = new DOMMatrix()
      .translate(width / 2 + x, (height + top - bottom) / 2 + y)
      .rotate(90 * turns)
      .scale(fitting * this.zoom * (mirrored ? -ratio : ratio), fitting * this.zoom)
      .translate(-columns / 2, -rows / 2);
    return { matrix, height: fitting * rows };
  }

  /** The frame that is on the page, which may not be the wanted one yet. */
  get drawnFrame() {
    return this.#drawn?.frame;
  }

  /** Its pixels and attributes, as `Frames` has loaded them. */
  get drawnImage() {
    return this.#drawn?.loaded;
  }

  /** Column and row of the drawn image at a point of the picture in CSS pixels. */
  toImage(point) {
    return transformed(this.#place().matrix.inverse(), point);
  }

  /** The opposite of `toImage`. */
  toPicture(point) {
    return transformed(this.#place().matrix, point);
  }

  /** Draw the image into a context whose units are the picture's CSS pixels. */
  drawOn(context) {
    context.save();
    context.setTransform(context.getTransform().multiply(this.#place().matrix));
    const { c, d } = context.getTransform();
    context.imageSmoothingQuality = Math.hypot(c, d) < 1 ? "high" : "low"; // only to reduce it
    context.drawImage(this.#image, 0, 0);
    context.restore();
  }

  /** Draw the image on the page before the browser shows the next state. */
  paint() {
    this.#painting ||= requestAnimationFrame(() => {
      this.#painting = 0;
      this.#paintNow();
    });
  }

  #paintNow() {
    const pixels = devicePixelRatio || 1;
    this.#size = [this.element.clientWidth, this.element.clientHeight];
    const [width, height] = this.#size.map((side) => Math.round(side * pixels));
    if (this.#canvas.width !== width || this.#canvas.height !== height) {
      Object.assign(this.#canvas, { width, height });
    }
    const context = this.#canvas.getContext("2d");
    context.resetTransform();
    context.clearRect(0, 0, width, height);
    context.scale(pixels, pixels);
    const states = this.areStatesShown && this.study?.states;
    const marks = states && this.#drawn ? states.marksOn(this.#drawn.frame) : [];
    const drawn = [...marks, ...this.#keyMarks(marks)];
    if (this.#drawn) this.drawOn(context);
    this.element.querySelector(".annotations svg").replaceChildren(...drawn.map((mark) => draw(this, mark)));
    this.element.querySelector(".reference-lines").replaceChildren(...this.#referenceLines());
    this.measurements.paint();
    const makers = makersText(marks, this.#drawn && this.presented, this.#texts);
    this.#labels.write(this, states && !states.isComplete ? [...makers, this.#texts.annotations_missing] : makers);
    this.#paintProgressNow();
    this.#viewer.onPaint(this);
  }

  /** Where the images of the other panes cut this one. The active one's line stands out. */
  #referenceLines() {
    return this.#viewer.pictures.flatMap((other) => {
      const isOwn = this.#drawn && other.drawnImage && isSame(other.drawnFrame.person, this.drawnFrame.person);
      const ends = isOwn && referenceLine(this.drawnImage.document, other.drawnImage.document);
      const name = other === this.#viewer.active ? "of-active" : "";
      return ends ? [element("polyline", { points: ends.map((end) => this.toPicture(end)).join(" "), class: name })] : [];
    });
  }

  #paintProgress() {
    this.#progress ||= setTimeout(() => this.#paintProgressNow(), PROGRESS_MS);
  }

  #paintProgressNow() {
    clearTimeout(this.#progress);
    this.#progress = 0;
    const gaps = this.series?.gaps ?? [];
    const failed = this.stack.flatMap((frame, i) => (this.#frames.get(frame)?.error ? [i + 1] : []));
    const missing = new Set([...failed, ...gaps.map(({ after }) => after + 1)]);
    const measured = new Set(this.#viewer.measured.all.map(({ image, frame }) => `${image}/${frame}`));
    this.#labels.writeMissing(gaps, this.stack.length > 1 ? failed : [], this.#drawn?.loaded.overlays.includes(null));
    this.#scrollBar.paint(this, (frame, i) => {
      if (missing.has(i + 1)) return "missing";
      return this.study.notesOn(frame).length || measured.has(keyOf(frame)) ? "key" : this.#frames.hasArrived(frame) ? "arrived" : "waiting";
    });
  }
}
