/** Requests the page's first image as soon as the node names it, while the viewer's modules still load. */

import { lines } from "./lines.js";
import { DicomWebSource } from "./source.js";

/** The script's element has the addresses, since the rest of the page may not be read yet. */
const { dicomweb, contents, study } = document.querySelector("script[data-contents]").dataset;

export const source = new DicomWebSource(dicomweb);

/** The response with the contents of the opened study. */
export const opened = fetch(contents);

async function anticipate(response) {
  const { first } = JSON.parse((await lines(response.body).next()).value);
  if (first && !location.hash) source.anticipate({ study, series: first[0], uid: first[1] });
}

opened.then((response) => anticipate(response.clone())).catch(() => {}); // the viewer says what is wrong
