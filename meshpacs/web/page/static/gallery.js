// The gallery: keys 1 to 9 set labels, and arrow keys move between the series.

import { post, say, sendWith, showError } from "./forms.js";

const form = document.querySelector(".gallery");
const tiles = [...form.querySelectorAll("[data-series]")];
const buttons = [...form.querySelectorAll("[name=set]")];
let current = tiles[0];
let saving = Promise.resolve(); // one after the other, so that the last key counts

const labelsOf = (tile) => Object.fromEntries([...tile.querySelectorAll(".tag")].map((tag) => tag.textContent.split(/=(.*)/s)));
const ticked = () => tiles.filter((tile) => tile.querySelector(":checked"));

function showLabels(tile, labels) {
  const pairs = Object.entries(labels).filter(([, value]) => value);
  const tag = (pair) => Object.assign(document.createElement("bdi"), { className: "tag strong", textContent: pair.join("=") });
  tile.querySelector("p").replaceChildren(...pairs.map(tag));
}

/** Add a label, or remove it if all chosen series show it. After a conflict they show the colleague's. */
async function save(label, chosen) {
  const [key, value] = label.split(/=(.*)/s);
  const shown = Object.fromEntries(chosen.map((tile) => [tile.dataset.series, labelsOf(tile)[key] ?? ""]));
  const wanted = Object.values(shown).every((old) => old === value) ? "" : value;
  const fields = Object.keys(shown).flatMap((uid) => [["series", uid], [uid, wanted]]);
  try {
    const answer = await post(form, form.action, new URLSearchParams([["set", label], ["_shown", JSON.stringify(shown)], ...fields]));
    for (const tile of chosen) showLabels(tile, answer[tile.dataset.series]);
    say(form, "status", form.dataset.saved);
  } catch (error) {
    const present = { ...shown, ...error.present };
    for (const tile of chosen) showLabels(tile, { ...labelsOf(tile), [key]: present[tile.dataset.series] });
    throw Object.assign(error, { present: {} });
  }
}

function setLabel(label, chosen) {
  const boxes = ticked().map((tile) => tile.querySelector("input"));
  for (const box of boxes) box.checked = false;
  return (saving = saving.then(() => save(label, chosen)).catch((error) => {
    for (const box of boxes) box.checked = true;
    showError(form, error);
  }));
}

function move(step) {
  const next = tiles[tiles.indexOf(current) + step];
  (next ?? current).querySelector("a").focus();
}

form.addEventListener("focusin", ({ target }) => (current = target.closest("[data-series]") ?? current));
form.addEventListener("error", ({ target }) => target.remove(), true); // the modality stands in
sendWith(form, (_, button) => setLabel(button.value, ticked()));

addEventListener("keydown", (event) => {
  if (!current || event.ctrlKey || event.altKey || event.metaKey || event.target.closest(".gallery-search")) return;
  const hasFocus = current.contains(document.activeElement);
  const columns = tiles.filter((tile) => tile.offsetTop === tiles[0].offsetTop).length;
  const step = { ArrowLeft: -1, ArrowRight: 1, ArrowUp: -columns, ArrowDown: columns }[event.key];
  // By its place, a digit needs no shift key on a French keyboard.
  const button = buttons[(/^Digit(\d)$/.exec(event.code)?.[1] ?? event.key) - 1];
  if (step && (hasFocus || event.key === "ArrowRight")) move(hasFocus ? step : 0);
  else if (!button || event.repeat) return;
  else if (ticked().length) setLabel(button.value, ticked());
  else if (!hasFocus) move(0); // show which series the next key labels
  else {
    setLabel(button.value, [current]);
    move(event.shiftKey ? 0 : 1);
  }
  event.preventDefault();
});
