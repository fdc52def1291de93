// For all views of a signed-in user, also the full viewer: reports activity, and locks the view
// when its session has ended.
//
// A locked view is hidden behind the sign-in, but not unloaded. So its user gets back all that was
// typed, chosen or measured. Any other user gets the first view.

const CHECK_MS = 5000;
const PAGE = new URL("../..", import.meta.url).pathname;

const send = fetch.bind(window);
const element = (name, properties) => Object.assign(document.createElement(name), properties);
const dialog = element("dialog", { className: "lock" });
const looks = element("link", { rel: "stylesheet", href: new URL("style.css", import.meta.url) });
const hiding = new CSSStyleSheet();
hiding.replaceSync("body > :not(.lock), body > :not(.lock) * { visibility: hidden !important }");

const user = document.querySelector("script[data-user]").dataset.user;
let [texts, endsMs, reportedMs, wasActive] = [{}, Infinity, 0, false];
let [checks, unlocked, resume] = [Promise.resolve(), null, null];

/** Ask for the session's state. One at a time, so that no older answer overrules a newer one. */
const check = () => (checks = checks.then(ask));

async function ask() {
  const headers = wasActive ? {} : { "X-Background": "1" };
  wasActive = false;
  const state = await send(`${PAGE}session`, { headers, signal: AbortSignal.timeout(2 * CHECK_MS) })
    .then((response) => (response.ok ? response.json() : null))
    .catch(() => null);
  // While the node does not answer, the session ends when it last said so.
  if (state) [texts, endsMs] = [state.texts, Date.now() + state.left_s * 1000];
  if (state?.user === user) return unlock();
  if (state || Date.now() > endsMs) lock();
  if (state?.user) location.replace(PAGE);
  else if (state && !dialog.querySelector("form")) showForm(send(`${PAGE}sign-in`));
}

function lock() {
  if (dialog.isConnected) return;
  unlocked = new Promise((resolve) => (resume = resolve));
  document.adoptedStyleSheets = [...document.adoptedStyleSheets, hiding];
  dialog.ariaLabel = texts.ended;
  dialog.replaceChildren(element("p", { className: "empty", textContent: texts.unreachable }));
  if (![...document.styleSheets].some(({ href }) => href === looks.href)) document.body.append(looks); // in the full viewer
  document.body.append(dialog);
  dialog.showModal();
}

function unlock() {
  if (!dialog.isConnected) return;
  document.adoptedStyleSheets = document.adoptedStyleSheets.filter((sheet) => sheet !== hiding);
  dialog.close();
  dialog.remove();
  dialog.replaceChildren();
  looks.remove();
  // The dialog returns the focus, but leaves the caret outside the field, where typing is lost.
  const focused = document.activeElement;
  focused?.blur();
  focused?.focus({ preventScroll: true });
  resume();
}

/** Show the step of the sign-in that a response has, or its error. */
async function showForm(request) {
  const html = await request.then((response) => response.text()).catch(() => "");
  const answer = new DOMParser().parseFromString(html, "text/html");
  const [form, error] = [answer.querySelector("form.sign-in"), answer.querySelector("[role=alert]")];
  if (!form) return void (error && dialog.querySelector("h1 + p")?.replaceWith(error));
  form.querySelector("h1").after(element("p", { className: "quiet", textContent: texts.ended }));
  if (form.elements.name) form.elements.name.value = user;
  dialog.replaceChildren(form);
  (form.elements.code ?? form.elements.password).focus();
}

dialog.addEventListener("close", () => dialog.isConnected && !dialog.open && dialog.showModal());

// These listeners come first, so that the view's own ones notice nothing of the sign-in.
const onEvent = (type, listener) => addEventListener(type, listener, { capture: true, passive: type !== "submit" });

for (const type of ["keydown", "keyup", "keypress", "pointerdown", "pointermove", "wheel"]) {
  onEvent(type, (event) => {
    if (dialog.isConnected) return event.stopImmediatePropagation();
    wasActive = true;
    if (performance.now() - reportedMs < CHECK_MS) return;
    reportedMs = performance.now();
    check();
  });
}

onEvent("submit", async (event) => {
  const form = event.target;
  if (!dialog.contains(form)) return;
  event.preventDefault();
  event.stopImmediatePropagation();
  if (form.ariaBusy) return;
  form.ariaBusy = "true";
  const body = new URLSearchParams(new FormData(form));
  await showForm(send(form.action, { method: "POST", body, redirect: "manual" }));
  await check();
  form.ariaBusy = null;
});

// A request of any script that was refused for lack of a session is repeated after the sign-in.
window.fetch = async (address, options) => {
  const response = await send(address, options);
  const isRefused = response.status === 401 || (response.redirected && new URL(response.url).pathname === `${PAGE}sign-in`);
  if (!isRefused) return response;
  await check();
  await unlocked;
  return send(address, options);
};

document.addEventListener("visibilitychange", () => document.hidden || check());
(async function watch() {
  await check();
  setTimeout(watch, CHECK_MS);
})();
