/** Lets a user put a series or a prior into a pane: by dragging, or by the pane's number. */

let dragged = null;

/** Make an element something to place. `place` is called with the index of the pane. */
export function offer(element, place) {
  element.draggable = true;
  element.setAttribute("aria-keyshortcuts", "1 2 3 4");
  element.addEventListener("dragstart", ({ dataTransfer }) => {
    dataTransfer.setData("application/x-meshpacs", "pane"); // Firefox drags nothing without data
    dragged = place;
    document.body.classList.add("placing");
  });
  element.addEventListener("dragend", end);
  element.addEventListener("keydown", (event) => {
    if (!/^[1-4]$/.test(event.key) || event.ctrlKey || event.metaKey || event.altKey) return;
    event.preventDefault();
    place(event.key - 1);
  });
}

function end() {
  dragged = null;
  document.body.classList.remove("placing");
}

/** Let the pane with this index take what is dropped on it. */
export function accept(pane, index) {
  const mark = (isTarget) => pane.classList.toggle("target", isTarget);
  pane.addEventListener("dragover", (event) => {
    if (dragged) event.preventDefault();
    mark(Boolean(dragged));
  });
  pane.addEventListener("dragleave", () => mark(false));
  pane.addEventListener("drop", (event) => {
    event.preventDefault();
    mark(false);
    const place = dragged;
    end(); // the dragged element may be replaced
    place?.(index);
  });
}
