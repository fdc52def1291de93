/** The reports of the open priors, folded, in the report panel. */

import { showKeyImages } from "./report.js";
import { request } from "./source.js";

/** @import { KeyView } from "./key_image.js" */
/** @import { Study } from "./study.js" */
/** @import { Viewer } from "./viewer.js" */

/**
 * @typedef {object} Panel
 * @property {HTMLElement} place
 * @property {string} failed The text for reports that could not be loaded.
 * @property {(study: Study, uid: string, frame: number, view: KeyView | null) => void} showImage
 * @property {(study: Study, uid: string) => void} showDocument
 */

/**
 * A text that changes with a study's patient and instances; empty while the study is not available.
 * @param {{contents: {digest: string, count: number} | null}} study
 */
const versionOf = ({ contents }) => (contents ? `${contents.digest} ${contents.count}` : "");

export class PriorReports {
  #viewer;
  #panel;
  /** @type {Map<Study, {version: string, element: HTMLDetailsElement, hasFailed: boolean}>} */
  #shown = new Map();

  /**
   * @param {Viewer} viewer
   * @param {Panel} panel
   */
  constructor(viewer, panel) {
    this.#viewer = viewer;
    this.#panel = panel;
    viewer.view.addEventListener("studies-shown", () => this.#update());
  }

  /** Load the reports that are missing, including those that have failed before. */
  refresh() {
    for (const [study, { hasFailed }] of this.#shown) if (hasFailed) this.#remove(study);
    this.#update();
  }

  #update() {
    const priors = this.#viewer.studies.slice(1).filter(versionOf);
    for (const [study, { version }] of this.#shown) {
      if (!priors.includes(study) || version !== versionOf(study)) this.#remove(study);
    }
    if (this.#panel.place.closest("[hidden]")) return;
    for (const study of priors) if (!this.#shown.has(study)) this.#add(study);
  }

  /** @param {Study} study */
  #remove(study) {
    this.#shown.get(study)?.element.remove();
    this.#shown.delete(study);
  }

  /** @param {Study} study */
  async #add(study) {
    const { place, failed, showImage, showDocument } = this.#panel;
    const element = place.appendChild(document.createElement("details"));
    const entry = { version: versionOf(study), element, hasFailed: false };
    this.#shown.set(study, entry);
    try {
      const address = `${this.#viewer.view.dataset.address}/${study.uid}/reports/prior`;
      const response = await request(fetch, address, "application/json", null, { "X-Background": "1" });
      element.innerHTML = (await response.json()).html;
    } catch (error) {
      entry.hasFailed = true;
      element.append(Object.assign(document.createElement("summary"), { textContent: failed }), /** @type {Error} */ (error).message);
      return;
    }
    for (const button of element.querySelectorAll("button")) button.onclick = () => showDocument(study, String(button.dataset.document));
    const loadKeyImages = () => showKeyImages(element, study.uid, this.#viewer.frames, (...image) => showImage(study, ...image));
    element.addEventListener("toggle", loadKeyImages, { once: true });
  }
}
