// For all views: menus, Back and Print, and the early connection to a study's clinics.

const ignoreLostConnection = () => {};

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

// On a phone the menu scrolls sideways. The current view stays in sight when counts widen the links.
const currentView = document.querySelector("header nav [aria-current]");
if (currentView) {
  const menu = currentView.parentElement;
  const observer = new ResizeObserver(() => menu.scrollTo({ left: currentView.offsetLeft - innerWidth / 2 }));
  for (const link of menu.children) observer.observe(link);
}
