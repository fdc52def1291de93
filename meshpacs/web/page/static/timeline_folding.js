/** Fits the timeline into one row: the oldest priors give way to a count, which unfolds them. */

/** @param {HTMLElement} strip */
const overflows = (strip) => strip.scrollWidth > strip.clientWidth;

/** @param {HTMLElement} card */
const momentOf = (card) => card.dataset.moment ?? "";

/**
 * Fold as few priors as the width allows. Open studies always stay, if need be in a second row.
 * @param {Element} timeline
 */
export function fold(timeline) {
  /** @type {HTMLButtonElement & {dataset: {more: string, fewer: string}} | null} */
  const button = timeline.querySelector(".more");
  if (!button) return; // it is still searching
  const strip = /** @type {HTMLElement} */ (button.parentElement);
  const isUnfolded = timeline.classList.contains("unfolded");
  const closed = [...strip.querySelectorAll("li")].filter((card) => !card.querySelector("[aria-current]"));
  const oldestFirst = closed.toSorted((one, other) => momentOf(one).localeCompare(momentOf(other)));
  oldestFirst.forEach((card, index) => card.style.setProperty("--age-rank", String(closed.length - index)));
  const showCount = () => {
    const count = closed.filter((card) => !card.offsetParent).length;
    button.hidden = !isUnfolded && count === 0;
    button.textContent = isUnfolded ? button.dataset.fewer : button.dataset.more.replace("{n}", String(count));
  };
  button.ariaExpanded = String(isUnfolded);
  button.onclick = () => {
    timeline.classList.toggle("unfolded");
    fold(timeline);
  };
  strip.classList.toggle("wrapped", isUnfolded);
  for (const card of closed) card.hidden = false;
  showCount();
  if (isUnfolded) return;
  for (const card of oldestFirst) {
    if (!overflows(strip)) break;
    card.hidden = true;
    showCount();
  }
  strip.classList.toggle("wrapped", overflows(strip));
}
