/** Says how often an open study is checked for changes: images that arrive late, or a decision. */

export const QUICK_S = 3; // after opening, and after each change
const SLOW_S = 15;

export const nextPauseS = (pauseS, hasChanged) => (hasChanged ? QUICK_S : Math.min(1.3 * pauseS, SLOW_S));

/** Call `check`, which returns whether something has changed, again and again. For the page of a link, which has no live parts. */
export async function watch(check) {
  for (let pauseS = QUICK_S; ; ) {
    await new Promise((resolve) => setTimeout(resolve, 1000 * pauseS));
    if (!document.hidden) pauseS = nextPauseS(pauseS, await check().catch(() => false)); // the next turn tries again
  }
}
