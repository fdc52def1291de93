/**
 * Decides whether keys go to the report's text or to the image, and says so below the text.
 *
 * A doctor drags on the image, or chooses a series, in the middle of a sentence. That moves the focus, and her next letters
 * would flip the image. So once the text has had the focus, typing returns there until she presses Escape. Keys that type
 * nothing, such as the arrows, stay with the image.
 */

/** Where typing is meant for something else. */
const OTHER_FIELDS = "input:not([type=range]), textarea, dialog";

/** Whether a key writes, deletes or pastes text. @param {KeyboardEvent} event */
function isTyping(event) {
  const { key, ctrlKey, metaKey, altKey } = event;
  if ((ctrlKey || metaKey || altKey) && !event.getModifierState("AltGraph")) return !altKey && key === "v";
  return key.length === 1 || ["Backspace", "Enter", "Dead", "Process"].includes(key);
}

export class Typing {
  #viewer;
  #text;
  #hint;
  #texts;
  #isWriting = false;
  #isTabbing = false; // the keyboard has moved the focus on purpose

  /**
   * @param {{active: {element: HTMLElement, measurements: {isActive: boolean}}}} viewer
   * @param {{text: HTMLTextAreaElement, hint: HTMLElement, texts: Record<string, string>}} panel
   */
  constructor(viewer, { text, hint, texts }) {
    this.#viewer = viewer;
    this.#text = text;
    this.#hint = hint;
    this.#texts = texts;
    text.addEventListener("focus", () => this.#set({ isWriting: true }));
    addEventListener("pointerdown", () => this.#set({}), { capture: true });
    addEventListener("keydown", (event) => this.#onKey(event), { capture: true });
    this.#set({});
  }

  /** Give the keys to the image. */
  end() {
    this.#set({ isWriting: false });
  }

  #set({ isWriting = this.#isWriting, isTabbing = false }) {
    [this.#isWriting, this.#isTabbing] = [isWriting, isTabbing];
    const goesToText = isWriting && !isTabbing;
    this.#hint.textContent = goesToText ? this.#texts.keys_to_text : this.#texts.keys_to_image;
    this.#hint.classList.toggle("to-image", !goesToText);
  }

  /** @param {KeyboardEvent} event */
  #onKey(event) {
    const target = /** @type {Element} */ (event.target);
    if (!this.#isWriting || !this.#text.checkVisibility() || event.isComposing) return;
    if (target !== this.#text && target.closest(OTHER_FIELDS)) return;
    const { element, measurements } = this.#viewer.active;
    const isMeasuring = target === element && measurements.isActive;
    if (event.key === "Tab") this.#set({ isTabbing: true });
    else if (event.key === "Escape") {
      if (isMeasuring || document.querySelector(":popover-open")) return; // it ends that
      this.end();
      element.focus();
    } else if (!this.#isTabbing && target !== this.#text && isTyping(event)) {
      if (isMeasuring && event.key === "Enter") return; // it sets a point
      event.stopPropagation();
      this.#text.focus(); // the browser then types the key there
    }
  }
}
