/** Notices images that arrive while their study is open. */

const QUICK_MS = 3000; // after opening, and after each change
const SLOW_MS = 15_000;

/**
 * Call `reload` whenever `count` returns another number of instances, as long as `isOpen`. A hidden
 * page asks nothing.
 */
export async function watch(study, count, reload, isOpen = () => true) {
  let [known, pause] = [study.contents?.count ?? 0, QUICK_MS];
  while (isOpen()) {
    await new Promise((resolve) => setTimeout(resolve, pause));
    if (document.hidden || !isOpen()) continue;
    pause = Math.min(1.3 * pause, SLOW_MS);
    try {
      const now = await count();
      if (now && now !== known) {
        await reload();
        pause = QUICK_MS;
      }
      known = now;
    } catch {} // the next turn tries again
  }
}
