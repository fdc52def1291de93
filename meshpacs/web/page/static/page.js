// For all views: the number of problems in the navigation, and parts that refresh themselves.

const REFRESH_MS = 10_000;

// These requests do not prolong the session of a user who has left.
const inBackground = (address) => fetch(address, { headers: { "X-Background": "1" }, redirect: "error" });

async function showTroubles(count) {
  const response = await inBackground(count.dataset.troubles);
  if (!response.ok) return;
  const { troubles } = await response.json();
  count.textContent = troubles;
  count.hidden = troubles === 0;
}

async function refresh(part) {
  // What a user reads with the keyboard or has opened is not replaced.
  if (document.hidden || part.contains(document.activeElement) || part.querySelector("details[open]")) return;
  const response = await inBackground(part.dataset.refresh);
  if (!response.ok) return;
  const text = await response.text();
  if (part.dataset.shown !== text) {
    part.innerHTML = text;
    part.dataset.shown = text;
  }
}

const ignoreLostConnection = () => {};

for (const count of document.querySelectorAll("[data-troubles]")) {
  showTroubles(count).catch(ignoreLostConnection);
}
for (const part of document.querySelectorAll("[data-refresh]")) {
  setInterval(() => refresh(part).catch(ignoreLostConnection), REFRESH_MS);
  if ("atOnce" in part.dataset) refresh(part).catch(ignoreLostConnection);
}

// The node connects to the clinics that have a study while the button is still down.
addEventListener("mousedown", ({ target, button }) => {
  const link = button === 0 && target.closest?.("a[data-prepares]");
  if (link) fetch(`${link.pathname}/prepare`, { method: "POST", keepalive: true }).catch(ignoreLostConnection);
});

// An open menu closes with Escape and with a click beside it.
addEventListener("click", ({ target }) => {
  for (const menu of document.querySelectorAll("header details[open], .menu-button[open]")) {
    if (!menu.contains(target)) menu.open = false;
  }
});
addEventListener("keydown", ({ key }) => {
  const menu = key === "Escape" && document.querySelector("header details[open], .menu-button[open]");
  if (menu) {
    menu.open = false;
    menu.querySelector("summary").focus();
  }
});

// The browser's history, unlike a link, leads back to a form with what was typed into it.
for (const button of document.querySelectorAll("[data-back]")) {
  button.hidden = history.length < 2;
  button.addEventListener("click", () => history.back());
}

document.querySelector("[data-print]")?.addEventListener("click", () => print());

// What cannot be taken back is confirmed first.
addEventListener("submit", (event) => {
  const question = event.target.dataset.confirm;
  if (question && !confirm(question)) event.preventDefault();
});

// On a phone the menu scrolls sideways. The current view stays in sight when counts widen the links.
const currentView = document.querySelector("header nav [aria-current]");
if (currentView) {
  const menu = currentView.parentElement;
  const observer = new ResizeObserver(() => menu.scrollTo({ left: currentView.offsetLeft - innerWidth / 2 }));
  for (const link of menu.children) observer.observe(link);
}
