/** Notices that an open study has changed: by images that arrive late, or by a decision. */

const QUICK_MS = 3000; // after opening, and after each change
const SLOW_MS = 15_000;

/**
 * Call `check` again and again, as long as `isOpen`. It returns whether something has changed. A
 * hidden page asks nothing.
 */
export async function watch(check, isOpen = () => true) {
  let pause = QUICK_MS;
  while (isOpen()) {
    await new Promise((resolve) => setTimeout(resolve, pause));
    if (document.hidden || !isOpen()) continue;
    const hasChanged = await check().catch(() => false); // the next turn tries again
    pause = hasChanged ? QUICK_MS : Math.min(1.3 * pause, SLOW_MS);
  }
}
