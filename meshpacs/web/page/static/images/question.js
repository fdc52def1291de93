/** Draws the key images of the reports that answer a question. */

import { Frames } from "./frames.js";
import { showKeyImages } from "./report.js";
import { DicomWebSource } from "./source.js";

for (const card of /** @type {NodeListOf<HTMLElement>} */ (document.querySelectorAll(".answered-study:has(.key-image)"))) {
  await showKeyImages(card, card.dataset.study ?? "", new Frames(new DicomWebSource(card.dataset.dicomweb)));
}
