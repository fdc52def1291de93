// The gallery: keys 1 to 9 set labels, and arrow keys move between the series.

const form = document.querySelector(".gallery");
const tiles = [...form.querySelectorAll("[data-series]")];
const buttons = [...form.querySelectorAll("[name=set]")];
const problem = form.querySelector("[role=alert]");
let current = tiles[0];
let saving = Promise.resolve(); // one after the other, so that the last key counts

async function save(label, chosen) {
  const body = new URLSearchParams([["set", label], ...chosen.map((tile) => ["series", tile.dataset.series])]);
  const response = await fetch(form.action, { method: "POST", body, headers: { Accept: "application/json" } });
  const answer = await response.json();
  if (!response.ok) return showProblem(`${answer.what} ${answer.mend}`);
  problem.hidden = true;
  for (const tile of chosen) {
    const tags = Object.entries(answer[tile.dataset.series]).map((pair) =>
      Object.assign(document.createElement("bdi"), { className: "tag strong", textContent: pair.join("=") }),
    );
    tile.querySelector("p").replaceChildren(...tags);
  }
}

function showProblem(text) {
  problem.textContent = text;
  problem.hidden = false;
}

const ticked = () => tiles.filter((tile) => tile.querySelector(":checked"));

function setLabel(label, chosen) {
  for (const tile of chosen) tile.querySelector("input").checked = false;
  saving = saving.then(() => save(label, chosen)).catch(() => showProblem(form.dataset.failed));
}

function move(step) {
  const next = tiles[tiles.indexOf(current) + step];
  (next ?? current).querySelector("a").focus();
}

form.addEventListener("focusin", ({ target }) => (current = target.closest("[data-series]") ?? current));
form.addEventListener("error", ({ target }) => target.remove(), true); // the modality stands in
form.addEventListener("submit", (event) => {
  event.preventDefault();
  setLabel(event.submitter.value, ticked());
});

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
