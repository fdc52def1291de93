/**
 * Draws the key images of the letter, which can be printed after that.
 *
 * The letter identifies the patient on every sheet, and says if the study has new images or lacks
 * announced ones. It only mentions a PDF report. A study with two patients has no letter.
 */

import { Frames } from "./frames.js";
import { showKeyImages } from "./report.js";
import { DicomWebSource } from "./source.js";

const letter = document.querySelector(".letter");
const button = document.querySelector("[data-print]");
button.disabled = true;
await showKeyImages(letter, letter.dataset.study, new Frames(new DicomWebSource(letter.dataset.dicomweb)));
button.disabled = false;
