/** Fills in the form for scheduling from a Patient ID that this clinic has issued. */

import { ask } from "./node_requests.js";

/** @param {string} name */
const field = (name) => /** @type {HTMLInputElement | HTMLSelectElement} */ (document.querySelector(`.entry [name=${name}]`));
const patientId = field("patient_id");
const note = /** @type {HTMLElement & {dataset: {address: string}}} */ (document.getElementById("known-patient"));

/** @type {Map<string, string>} The values that were filled in for the present ID. */
const filled = new Map();

/** Remove the former ID's values, so that they are not saved for another patient. */
function clear() {
  for (const [name, value] of filled) if (field(name).value === value) field(name).value = "";
  filled.clear();
  note.textContent = "";
}

/**
 * Fill the empty fields, unless a typed value differs: the form would then mix two people.
 * @param {Record<string, string>} fields
 */
function fill(fields) {
  const known = Object.entries(fields).filter(([, value]) => value);
  const typed = known.filter(([name]) => field(name).value);
  if (typed.some(([name, value]) => field(name).value.trim().toLowerCase() !== value.toLowerCase())) return;
  for (const [name, value] of known) {
    const input = field(name);
    if (input.value) continue;
    input.value = value;
    filled.set(name, value);
    // A user who types on replaces the value, and does not append to it.
    if (input === document.activeElement && input instanceof HTMLInputElement) input.select();
  }
}

async function lookUp() {
  const asked = patientId.value;
  const body = new URLSearchParams({ patient_id: asked });
  const known = await (await ask(note.dataset.address, { method: "POST", body })).json();
  if (patientId.value !== asked) return;
  note.textContent = known.note;
  fill(known.fields);
}

patientId.addEventListener("input", clear);
patientId.addEventListener("change", () => lookUp().catch(() => {})); // saving compares the values in any case
