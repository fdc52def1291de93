// Sends every POST form, so that a repeat acts once, and an error appears in the form, which keeps its text.
// `forms.py` and `form_answers.py` are the node's side.
//
// A form or button may have `data-confirm` (ask this first) and `data-plain` (the browser sends it: a download).

import { ask, pageText, Refusal } from "./node_requests.js";

/** @typedef {HTMLInputElement | HTMLSelectElement | HTMLTextAreaElement} Field */
/** @typedef {{location?: string, status?: string, page?: string}} Answer */
/** @typedef {(fields: URLSearchParams, submitter: HTMLElement | null) => Promise<Answer | void>} Sender */

/** @type {WeakMap<HTMLFormElement, Sender>} */
const senders = new WeakMap();
/** @type {WeakMap<HTMLFormElement, {content: string, once: string, lost: string[]}>} The last request, until it is answered. */
const attempts = new WeakMap();
/** @type {WeakMap<HTMLFormElement, Record<string, string | null>>} Others' values that the user has been told of. */
const overruled = new WeakMap();
/** @type {HTMLFormElement | null} The form whose success is loading another view. */
let leaving = null;

const randomKey = () => crypto.getRandomValues(new BigUint64Array(2)).join("");

/**
 * Let a view's script send a form in its own way, such as with files. All else works as for any form.
 * @param {HTMLFormElement} form
 * @param {Sender} sender
 */
export const sendWith = (form, sender) => void senders.set(form, sender);

/**
 * Send a body in a form's name, and return the node's JSON. While no answer arrives, the same body acts once.
 * A changed one names the keys of the earlier attempts, so that the node refuses it if one of them has acted.
 * @param {HTMLFormElement} form
 * @param {string | URL} address
 * @param {URLSearchParams | File} body
 * @param {Record<string, string>} headers
 */
export async function post(form, address, body, headers = {}) {
  const content = JSON.stringify([address, headers, body instanceof File ? [body.name, body.size, body.lastModified] : `${body}`]);
  const last = attempts.get(form);
  const lost = last && !senders.has(form) ? [...last.lost, last.once] : []; // a view's script may send several bodies
  const attempt = last?.content === content ? last : { content, once: randomKey(), lost };
  attempts.set(form, attempt);
  const keys = { "X-Form": attempt.once, "X-Lost-Forms": attempt.lost.join(" ") };
  try {
    const answer = await (await ask(address, { method: "POST", body, headers: { ...headers, ...keys } })).json();
    attempts.delete(form);
    return answer;
  } catch (error) {
    if (error instanceof Refusal) attempts.delete(form);
    throw error;
  }
}

/** @param {FormData} data */
const textFields = (data) => new URLSearchParams([...data].flatMap(([name, value]) => (typeof value === "string" ? [[name, value]] : [])));

/**
 * A form's fields as the node wrote them.
 * @param {HTMLFormElement} form
 */
export function shownFields(form) {
  const copy = /** @type {HTMLFormElement} */ (form.cloneNode(true));
  copy.reset();
  return textFields(new FormData(copy));
}

/**
 * The old texts of the fields that the user has changed; null for a box that was not ticked.
 * @param {HTMLFormElement} form
 */
export function changedFields(form) {
  const shown = shownFields(form);
  for (const [name, text] of Object.entries(overruled.get(form) ?? {})) {
    if (text === null) shown.delete(name);
    else shown.set(name, text);
  }
  const typed = textFields(new FormData(form));
  const names = [...shown.keys(), ...typed.keys()].filter((name) => `${shown.getAll(name)}` !== `${typed.getAll(name)}`);
  return Object.fromEntries(names.map((name) => [name, shown.get(name)]));
}

/**
 * Whether an element has text that a user has typed into a `textarea` of a POST form, and not sent.
 * @param {ParentNode} element
 */
export function hasUnsentText(element) {
  const isUnsent = (/** @type {HTMLTextAreaElement} */ area) =>
    area.form?.getAttribute("method") === "post" && area.form !== leaving && area.value !== area.defaultValue;
  return [...element.querySelectorAll("textarea")].some(isUnsent);
}

/**
 * Show a message in a form, in place of its last one.
 * @param {HTMLFormElement} form
 * @param {"alert" | "status"} role
 * @param {string} text
 */
export function say(form, role, text) {
  form.querySelector(".form-message")?.remove();
  const className = `form-message notice ${role === "alert" ? "failed" : "done"}`;
  // With an id, a refresh does not turn it into another element.
  return form.appendChild(Object.assign(document.createElement("div"), { id: `m${randomKey()}`, className, role, textContent: text }));
}

/**
 * The sentence "X is now Y", with the field's label.
 * @param {HTMLFormElement} form
 * @param {string} name
 * @param {string | null} value
 */
function presentValue(form, name, value) {
  const fields = /** @type {Field[]} */ ([...form.querySelectorAll(`[name="${CSS.escape(name)}"]`)]);
  const field = fields.find((each) => each.type === "radio" && each.value === value) ?? fields[0];
  const wordsOf = (/** @type {Element | null | undefined} */ label) => {
    const copy = /** @type {Element | undefined} */ (label?.cloneNode(true));
    for (const part of copy?.querySelectorAll("select, textarea, small") ?? []) part.remove();
    return copy?.textContent?.trim();
  };
  const label = wordsOf(field?.labels?.[0]) || field?.ariaLabel || name;
  const sentence = (/** @type {string} */ title, /** @type {string} */ text) => pageText("is_now", { field: title, value: text });
  if (field?.type === "radio") return sentence(wordsOf(field.closest("fieldset")?.querySelector("legend")) || name, label);
  if (field?.type === "checkbox") return sentence(label, pageText(value === null ? "not_ticked" : "ticked"));
  const option = [...(field?.querySelectorAll("option") ?? [])].find((each) => each.value === value);
  return sentence(label, option?.text || value || pageText("empty"));
}

/**
 * @param {HTMLFormElement} form
 * @param {unknown} error
 */
export function showError(form, error) {
  const message = say(form, "alert", error instanceof Refusal ? error.message : pageText("silent_form"));
  if (error instanceof Refusal) {
    if (error.html) message.innerHTML = error.html;
    for (const [name, value] of Object.entries(error.present)) {
      message.appendChild(document.createElement("div")).textContent = presentValue(form, name, value);
    }
    if (error.box) form.querySelector(`[data-doubt]:has([name="${error.box}"])`)?.setAttribute("data-doubt", "raised");
    overruled.set(form, { ...overruled.get(form), ...error.present });
  }
  message.scrollIntoView({ block: "nearest" });
}

/**
 * Load a view. It replaces the present one in the history if that has the same address.
 * @param {URL} target
 */
function open(target) {
  if (target.href.split("#")[0] !== location.href.split("#")[0]) return location.assign(target);
  if (!target.hash) return location.replace(target);
  history.replaceState(null, "", target);
  location.reload(); // for a change of the hash alone, a browser loads nothing
}

/** @param {string} html */
function showInPlace(html) {
  const page = new DOMParser().parseFromString(html, "text/html");
  const known = new Set([...document.querySelectorAll("link")].map((link) => link.getAttribute("href")));
  document.head.append(...[...page.querySelectorAll("link")].filter((link) => !known.has(link.getAttribute("href"))));
  document.title = page.title;
  document.body = page.body;
  /** @type {HTMLElement | null} */ (document.querySelector("[autofocus]"))?.focus();
}

/**
 * @param {HTMLFormElement} form
 * @param {HTMLElement | null} submitter
 */
async function submit(form, submitter) {
  // Fields named `action` or `method` hide the form's properties.
  const action = new URL(submitter?.getAttribute("formaction") ?? form.getAttribute("action") ?? "", location.href);
  const fields = textFields(new FormData(form, submitter));
  fields.set("_shown", JSON.stringify(changedFields(form)));
  form.ariaBusy = "true";
  document.querySelector(".confirmation")?.replaceChildren(); // it was about an earlier form
  form.querySelector(".form-message")?.remove();
  try {
    const sender = senders.get(form);
    /** @type {Answer} */
    const answer = (await (sender ? sender(fields, submitter) : post(form, action, fields))) ?? {};
    if (answer.location) {
      leaving = form; // it stays busy
      const target = new URL(answer.location, location.href);
      target.hash ||= action.hash;
      return open(target);
    }
    if (answer.status) say(form, "status", answer.status);
    if (answer.page) showInPlace(answer.page);
  } catch (error) {
    showError(form, error);
  }
  form.ariaBusy = null;
}

addEventListener("submit", (event) => {
  const [form, submitter] = [/** @type {HTMLFormElement} */ (event.target), event.submitter];
  if (event.defaultPrevented || form.getAttribute("method") !== "post") return;
  const setting = (/** @type {string} */ name) => submitter?.getAttribute(name) ?? form.getAttribute(name);
  const question = setting("data-confirm");
  if (form.ariaBusy || (question && !confirm(question))) return event.preventDefault();
  if (setting("data-plain") !== null) return;
  event.preventDefault();
  submit(form, submitter);
});

// A warning is overruled only for the values that it was about.
addEventListener("input", (event) => {
  const { form, type } = /** @type {Field} */ (event.target);
  if (type === "checkbox") return;
  for (const box of form?.querySelectorAll("[data-doubt] input") ?? []) /** @type {HTMLInputElement} */ (box).checked = false;
});

addEventListener("beforeunload", (event) => {
  if (!hasUnsentText(document)) return;
  event.preventDefault();
  if (leaving) leaving.ariaBusy = null; // the user may stay
});

// A browser may bring a view back as it was left, from before the form's change.
addEventListener("pageshow", ({ persisted }) => persisted && leaving && location.reload());
