// Keeps the live parts of a view up to date, and says if it cannot.
//
// A part has `data-live` (the address of its content), and may have `data-every` (seconds between two
// refreshes) and `data-at-once` (it was written without its content). The answer is the content, or any
// HTML with an element of the part's id, which replaces the part and may end its refreshing. A redirect
// is followed by the whole view, and after "No Content" the part stays as it is.
// Each row needs an id, or its button loses the focus when another row comes or goes.
//
// A click is ignored if its row has just moved, so that nobody opens the wrong patient. Ticks stay, a new
// study is never ticked, and a refresh never repeats an emergency access.

import { changedFields, hasUnsentText } from "./forms.js";
import { ask, pageText, Refusal } from "./node_requests.js";
import { Idiomorph } from "./vendor/idiomorph.js";

const NO_CONTENT = 204;
const TICK_MS = 250;
const EVERY_S = 10;
/** After this time without an answer a view says so, and keeps waiting. */
const SILENT_MS = 15_000;
const GIVE_UP_MS = 60_000;
/** A request that got no answer is repeated this soon. */
const RETRY_MS = 3000;

/** A click this soon after a refresh was aimed at the button or row that was there before. */
export const REACTION_MS = 700;

/** @typedef {(background: {signal: AbortSignal, headers: Record<string, string>}) => Promise<void>} Loader */
/** @typedef {{dueMs: number, shownMs: number, askedMs: number | null, problem: string, load?: Loader}} State */

/** @type {WeakMap<HTMLElement, State>} */
const states = new WeakMap();
const notice = Object.assign(document.createElement("p"), { className: "live-notice notice", role: "status" });

const intervalMs = (/** @type {HTMLElement} */ part) => 1000 * Number(part.dataset.every ?? EVERY_S);

/** @param {HTMLElement} part */
function stateOf(part) {
  const dueMs = "atOnce" in part.dataset ? 0 : Date.now() + intervalMs(part);
  const state = states.get(part) ?? { dueMs, shownMs: Date.now(), askedMs: null, problem: "" };
  states.set(part, state);
  return state;
}

/**
 * Let a view's script load a live part. `load` gets the options for `ask`, and throws if it fails.
 * @param {HTMLElement} part
 * @param {Loader} load
 */
export const loadWith = (part, load) => void (stateOf(part).load = load);

/**
 * Refresh a part now, or else right after its running request.
 * @param {HTMLElement} part
 */
export function refreshSoon(part) {
  stateOf(part).dueMs = 0;
  tick();
}

/** What a form acts on. @param {HTMLFormElement} form */
function subjectOf(form) {
  const fixed = form.querySelectorAll("[type=hidden]:not([name=_judged])");
  return JSON.stringify([form.getAttribute("action"), ...[...fixed].map((field) => field.getAttribute("value"))]);
}

/** Whether a user's entries would be lost if `old` became `fresh`. @param {Node} old @param {Node} fresh */
function isInUse(old, fresh) {
  if (old instanceof HTMLInputElement) return !old.form && old.checked !== old.defaultChecked;
  if (!(old instanceof HTMLFormElement && fresh instanceof HTMLFormElement)) return false;
  return subjectOf(old) === subjectOf(fresh) && (Boolean(old.ariaBusy) || Object.keys(changedFields(old)).length > 0);
}

/** @type {{place: DOMRect, subject: string, untilMs: number}[]} The buttons of forms before the latest refreshes. */
let formerButtons = [];

/** @param {Element} part */
function rememberButtons(part) {
  const untilMs = performance.now() + REACTION_MS;
  formerButtons = formerButtons.filter((button) => button.untilMs > performance.now());
  for (const button of part.querySelectorAll("button")) {
    if (!button.form || button.closest("details:not([open])")) continue;
    formerButtons.push({ place: button.getBoundingClientRect(), subject: subjectOf(button.form), untilMs });
  }
}

addEventListener("click", (event) => {
  const { clientX: x, clientY: y, detail: isByPointer } = event;
  const form = /** @type {Element} */ (event.target).closest("button")?.form;
  const aimedAt = formerButtons.find(
    ({ place, untilMs }) => untilMs > performance.now() && place.left <= x && x <= place.right && place.top <= y && y <= place.bottom,
  );
  if (isByPointer && form && aimedAt && aimedAt.subject !== subjectOf(form)) event.preventDefault();
});

/** What the form with the focus acts on. */
function focusedSubject() {
  const form = document.activeElement?.closest("form");
  return form && subjectOf(form);
}

/**
 * Give a part new content. The focus, open panels, edited forms and a form's message stay.
 * Neither the focus nor a click passes to a form that acts on something else.
 * @param {Element} part
 * @param {string | Element} fresh its content, or the element that it becomes
 */
export function update(part, fresh) {
  rememberButtons(part);
  const focused = focusedSubject();
  Idiomorph.morph(part, fresh, {
    morphStyle: typeof fresh === "string" ? "innerHTML" : "outerHTML",
    callbacks: {
      beforeNodeMorphed: (/** @type {Node} */ old, /** @type {Node} */ node) => !isInUse(old, node),
      beforeNodeRemoved: (/** @type {Node} */ old) => !(old instanceof Element && (old.matches(".form-message") || hasUnsentText(old))),
      beforeAttributeUpdated: (/** @type {string} */ name) => name !== "open",
    },
  });
  if (focusedSubject() !== focused) /** @type {HTMLElement | null} */ (document.activeElement)?.blur();
}

/** @param {HTMLElement} part @param {Parameters<Loader>[0]} background */
async function loadHtml(part, background) {
  const response = await ask(part.dataset.live ?? "", background);
  if (response.redirected) return location.replace(response.url);
  if (response.status === NO_CONTENT) return;
  const html = await response.text();
  const whole = part.id && new DOMParser().parseFromString(html, "text/html").getElementById(part.id);
  update(part, whole || html);
}

/** @param {HTMLElement} part @param {State} state */
async function refresh(part, state) {
  // These requests do not prolong the session of a user who has left.
  const background = { signal: AbortSignal.timeout(GIVE_UP_MS), headers: { "X-Background": "1" } };
  Object.assign(state, { askedMs: Date.now(), dueMs: Infinity });
  let retryMs = Infinity;
  try {
    await (state.load ? state.load(background) : loadHtml(part, background));
    Object.assign(state, { shownMs: Date.now(), problem: "" });
  } catch (error) {
    state.problem = error instanceof Refusal ? error.message : pageText("silent");
    // A script's request may have reached other clinics, so it keeps its interval unless it has waited for long.
    if (!(error instanceof Refusal) && (!state.load || background.signal.aborted)) retryMs = RETRY_MS;
  }
  Object.assign(state, { askedMs: null, dueMs: Math.min(state.dueMs, Date.now() + Math.min(intervalMs(part), retryMs)) });
}

/** Dim the parts that cannot refresh, and say why, with the age of the oldest. @param {HTMLElement[]} parts */
function showProblems(parts) {
  for (const part of parts) part.toggleAttribute("data-stale", Boolean(stateOf(part).problem));
  const [oldest] = parts.map(stateOf).filter(({ problem }) => problem).sort((a, b) => a.shownMs - b.shownMs);
  if (!oldest) return notice.remove();
  const shown = new Date(oldest.shownMs);
  const dateStyle = shown.toDateString() === new Date().toDateString() ? undefined : "medium";
  const time = shown.toLocaleString(document.documentElement.lang, { dateStyle, timeStyle: "short", hourCycle: "h23" });
  const text = `${oldest.problem} ${pageText("as_of", { time })}`;
  if (!notice.isConnected) document.querySelector("body > header")?.after(notice);
  if (notice.textContent !== text) notice.textContent = text;
}

function tick() {
  if (document.hidden) return;
  const parts = /** @type {HTMLElement[]} */ ([...document.querySelectorAll("[data-live]")]);
  for (const part of parts) {
    const state = stateOf(part);
    if (state.askedMs === null && state.dueMs <= Date.now()) refresh(part, state);
    if (state.askedMs !== null && Date.now() - state.askedMs > SILENT_MS) state.problem = pageText("silent");
  }
  showProblems(parts);
}

// The first tick follows the view's own scripts, which may call `loadWith`.
document.addEventListener("DOMContentLoaded", tick);
setInterval(tick, TICK_MS);
