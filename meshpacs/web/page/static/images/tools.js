/** The toolbar of the viewer. Its tools work on the active picture. */

import { marksOf, POINTS } from "./measurements.js";
import { request } from "./source.js";

const MOST_COLLECTED = 24;
const MOST_SAVED = 30; // measurements in one request, which takes 100 marks

/** Modules that the first picture does not need. */
const output = () => import("./output.js");
const attributeList = () => import("./attribute_list.js");

/** Load them while the server can be reached. */
export function loadModules() {
  for (const load of [output, attributeList, () => import("./documents.js")]) load().catch(() => {});
}

/** Do some work, and say its result, or the text `failure` and why. */
export async function attempt({ view, texts }, failure, work) {
  const [problem, done] = ["problem", "done"].map((name) => view.querySelector(`[data-part=${name}]`));
  [problem.hidden, done.textContent] = [true, ""];
  try {
    done.textContent = (await work()) ?? "";
  } catch (error) {
    problem.textContent = `${texts[failure]} ${error.message}`;
    problem.hidden = false;
  }
}

export class Tools {
  #viewer;
  #view;
  #texts;
  #collected = []; // {study, image}: pictures for one printout

  constructor(viewer) {
    this.#viewer = viewer;
    this.#view = viewer.view;
    this.#texts = viewer.texts;
    this.#listenToMenus();
    this.#listen();
  }

  /** A page may lack a tool. */
  #tool(name) {
    return this.#view.querySelector(`[data-tool="${name}"]`) ?? document.createElement("button");
  }

  #press(name, isPressed) {
    this.#tool(name).setAttribute("aria-pressed", isPressed);
  }

  show() {
    const { active, pictures, links, areWindowsLinked } = this.#viewer;
    this.#showWindows(active);
    for (const button of this.#view.querySelectorAll("[data-mode]")) {
      button.setAttribute("aria-pressed", button.dataset.mode === active.mode);
      button.disabled = !active.hasImages;
    }
    for (const button of this.#view.querySelectorAll("button[data-panes]")) {
      button.setAttribute("aria-pressed", Number(button.dataset.panes) === pictures.length);
    }
    const has = {
      images: active.hasImages,
      anything: active.series,
      printable: this.#collected.length || pictures.some((picture) => picture.isPrintable),
      measurements: this.#viewer.studies.some((study) => this.#viewer.measured.of(study).length),
      attachment: ["DOC", "XC"].includes(active.series?.modality),
    };
    for (const tool of this.#view.querySelectorAll("[data-needs]")) tool.disabled = !has[tool.dataset.needs];
    const isMeasuring = active.mode in POINTS;
    this.#tool("measure").textContent = this.#texts[isMeasuring ? `mode_${active.mode}` : "measure"];
    this.#tool("measure").classList.toggle("chosen", isMeasuring);
    this.#press("invert", active.inverted);
    this.#press("labels", this.#view.classList.contains("without-labels"));
    this.#tool("annotations").hidden = this.#viewer.studies.every(({ states }) => states.isEmpty);
    this.#press("annotations", active.areStatesShown);
    this.#tool("play").disabled = !active.hasImages || active.stack.length < 2;
    this.#press("play", active.cine.isPlaying);
    const linked = links.state(pictures);
    Object.assign(this.#tool("link"), { hidden: pictures.length < 2, disabled: linked === null });
    this.#press("link", linked ?? false);
    this.#tool("link_windows").hidden = pictures.filter(({ hasImages }) => hasImages).length < 2;
    this.#press("link_windows", areWindowsLinked);
    const count = this.#collected.length;
    this.#tool("print").textContent = count ? this.#texts.print_collected.replace("{n}", count) : this.#texts.print;
    this.#tool("collect").disabled ||= count >= MOST_COLLECTED;
  }

  #showWindows({ windows, window: used }) {
    const select = this.#tool("window");
    const names = windows.map(({ name }) => name);
    if (select.dataset.names !== names.join("\n")) {
      select.dataset.names = names.join("\n");
      const first = new Option(this.#texts.window, "");
      select.replaceChildren(first, ...names.map((name, i) => new Option(name, i)));
    }
    const chosen = windows.findIndex(({ window }) => JSON.stringify(window) === JSON.stringify(used));
    select.value = chosen < 0 ? "" : chosen;
    select.disabled = !windows.length;
  }

  async #attempt(failure, work) {
    await attempt(this.#viewer, failure, work);
    this.show();
  }

  /** Nothing leaves before the audit log has it. */
  async #audit(use, shown) {
    for (const uid of new Set(shown.map(({ study }) => study.uid))) await request(() => this.#viewer.noteExport(uid, use));
  }

  async #save(picture) {
    await this.#audit("save", [picture]);
    await (await output()).savePicture(picture, this.#texts);
  }

  async #collect(picture) {
    this.#collected.push({ study: picture.study, part: await (await output()).printedPart(picture, this.#texts) });
    return this.#texts.collected.replace("{n}", this.#collected.length);
  }

  /** Print the collected pictures, or else what the panes show. */
  async #print() {
    const { printedPart, printParts } = await output();
    const shown = this.#collected.length ? this.#collected : this.#viewer.pictures.filter((each) => each.isPrintable);
    await this.#audit("print", shown);
    const others = this.#collected.length ? [] : this.#viewer.pictures.filter((each) => each.series && !each.isPrintable);
    const titles = others.map(({ series }) => series.title || series.modality).join(", ");
    const leftOut = titles && this.#texts.left_out.replace("{titles}", () => titles);
    printParts(await Promise.all(shown.map((each) => each.part ?? printedPart(each, this.#texts))), leftOut);
    this.#collected = [];
    return leftOut;
  }

  #remove({ study, series }) {
    return this.#viewer.removeSeries(study, series.uid, this.#texts.remove_attachment_sure.replace("{title}", () => series.title));
  }

  async #saveMeasurements() {
    const { measured, studies } = this.#viewer;
    for (const study of studies) {
      for (const left = measured.of(study); left.length; ) {
        const removed = left.splice(0, MOST_SAVED);
        await this.#viewer.saveMarks(study, { marks: removed.flatMap(marksOf) });
        measured.change({ removed });
      }
    }
    for (const picture of this.#viewer.panes) picture.showStates(true);
    return this.#texts.measurements_saved;
  }

  /** Open each menu below its button, and close it after a choice. */
  #listenToMenus() {
    for (const button of this.#view.querySelectorAll("[popovertarget]")) {
      const menu = button.popoverTargetElement;
      menu.addEventListener("beforetoggle", () => {
        const { left, bottom } = button.getBoundingClientRect();
        menu.style.top = `${bottom + 4}px`;
        menu.style.left = `clamp(8px, ${left}px, 100vw - var(--width) - 8px)`;
        this.show();
      });
      const close = ({ target }) => target.closest("button") && menu.hidePopover();
      menu.addEventListener("click", close, { capture: true }); // first, as it moves the focus
    }
  }

  #listen() {
    const viewer = this.#viewer;
    const on = (tool, type, action) =>
      tool.addEventListener(type, () => {
        viewer.active.isUsed ||= Boolean(viewer.active.series);
        action(viewer.active);
        this.show();
      });
    for (const button of this.#view.querySelectorAll("[data-mode]")) {
      on(button, "click", (picture) => {
        picture.setMode(button.dataset.mode);
        if (button.dataset.mode in POINTS) picture.element.focus();
      });
    }
    for (const button of this.#view.querySelectorAll("button[data-panes]")) {
      on(button, "click", () => viewer.arrange(Number(button.dataset.panes)));
    }
    const actions = {
      invert: (picture) => picture.invert(),
      reset: (picture) => picture.reset(),
      rotate_right: (picture) => picture.rotate(1),
      rotate_left: (picture) => picture.rotate(-1),
      flip_horizontally: (picture) => picture.flip(false),
      flip_vertically: (picture) => picture.flip(true),
      clear: (picture) => picture.measurements.clear(),
      play: (picture) => picture.cine.toggle(),
      annotations: ({ areStatesShown }) => viewer.panes.forEach((each) => each.showStates(!areStatesShown)),
      link: () => viewer.links.toggle(viewer.pictures),
      link_windows: () => viewer.toggleWindowLink(),
      attributes: async (picture) => (await attributeList()).showAttributes(this.#view, picture, viewer.frames.source, this.#texts),
      save: (picture) => this.#attempt("save_failed", () => this.#save(picture)),
      collect: (picture) => this.#attempt("print_failed", () => this.#collect(picture)),
      print: () => this.#attempt("print_failed", () => this.#print()),
      labels: () => this.#view.classList.toggle("without-labels"),
      remove: (picture) => this.#attempt("not_removed", () => this.#remove(picture)),
      keep: () => this.#attempt("measurements_not_saved", () => this.#saveMeasurements()),
    };
    for (const [name, action] of Object.entries(actions)) on(this.#tool(name), "click", action);
    addEventListener("keydown", (event) => {
      const mayPrint = this.#view.querySelector("[popovertarget=study-menu]:not([hidden])");
      if (!mayPrint || event.key !== "p" || !(event.ctrlKey || event.metaKey)) return;
      event.preventDefault();
      this.#tool("print").click();
    });
    const select = this.#tool("window");
    on(select, "change", (picture) => picture.setWindow(select.value ? picture.windows[select.value].window : null));
    const done = this.#view.querySelector("[data-part=done]");
    this.#view.querySelector(".pictures").addEventListener("pointerdown", () => (done.textContent = ""));
  }
}
