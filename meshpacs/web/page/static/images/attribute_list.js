/** Lists the DICOM attributes of the instance that a picture shows. */

import { isPrivate } from "./attributes.js";
import { request } from "./source.js";

const MOST_ROWS = 1500; // an enhanced image has some for each of its frames
const MOST_CHARACTERS = 2000;

let names = null; // of the standard's attributes, by tag

function valueOf({ vr, Value: values = [], InlineBinary, BulkDataURI }, texts) {
  if (InlineBinary || BulkDataURI) return texts.binary;
  if (vr === "SQ") return "";
  const written = (value) => (vr === "PN" ? Object.values(value ?? {}).join("=") : (value ?? ""));
  const text = values.map(written).join(" \\ ");
  return text.length > MOST_CHARACTERS ? `${text.slice(0, MOST_CHARACTERS)}…` : text;
}

/** The rows of a data set and of its sequences: {depth, cells}. */
function* rowsOf(document, texts, depth = 0) {
  for (const tag of Object.keys(document).sort()) {
    const attribute = document[tag];
    const name = names[tag] ?? (isPrivate(tag) ? texts.private : "");
    const written = `(${tag.slice(0, 4)},${tag.slice(4)})`;
    yield { depth, cells: [written, name, attribute.vr, valueOf(attribute, texts)] };
    if (attribute.vr !== "SQ") continue;
    for (const [i, item] of (attribute.Value ?? []).entries()) {
      yield { depth: depth + 1, cells: ["", texts.item.replace("{n}", i + 1), "", ""] };
      yield* rowsOf(item ?? {}, texts, depth + 1);
    }
  }
}

/** A text as it is compared: "PatientName" finds "Patient's Name", and "00100010" its tag. */
const folded = (text) => text.toLowerCase().replace(/'s\b|[\s(),]/g, "");

function fill(dialog, rows, texts) {
  const wanted = folded(dialog.querySelector("input").value);
  const found = rows.filter(({ cells }) => cells.some((cell) => folded(cell).includes(wanted)));
  const body = document.createElement("tbody");
  for (const { depth, cells } of found.slice(0, MOST_ROWS)) {
    const row = body.insertRow();
    for (const cell of cells) row.insertCell().textContent = cell;
    row.cells[0].prepend("› ".repeat(depth));
  }
  dialog.querySelector("tbody").replaceWith(body);
  const more = found.length - MOST_ROWS;
  const note = more > 0 ? texts.more_attributes.replace("{n}", more) : "";
  dialog.querySelector("p").textContent = found.length ? note : texts.no_attribute;
}

/** Open the dialog of `viewer.html`. */
export async function showAttributes(view, { series, frame }, source, texts) {
  const dialog = view.querySelector("dialog.attributes");
  const [input, note] = [dialog.querySelector("input"), dialog.querySelector("p")];
  const instance = (frame ?? series.frames[0]).instance;
  dialog.dataset.instance = instance.uid;
  dialog.querySelector("tbody").replaceChildren();
  note.textContent = texts.loading;
  input.oninput = null;
  input.onkeydown = (event) => void (event.key === "Enter" && event.preventDefault());
  dialog.showModal();
  try {
    names ??= await (await request(fetch, dialog.dataset.names, "application/json")).json();
    const rows = [...rowsOf(await source.metadata(instance), texts)];
    if (dialog.dataset.instance !== instance.uid) return; // it was opened again meanwhile
    input.oninput = () => fill(dialog, rows, texts);
    input.oninput();
  } catch (error) {
    note.textContent = error.message;
  }
}
