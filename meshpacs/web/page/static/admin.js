// For the views of administrators: parts that show progress, and the wait for a starting node.

const POLL_MS = 1500;
const MOVE_MS = 6000;

const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

// These requests do not prolong the session of a user who has left.
const ask = (address) =>
  fetch(address, { headers: { "X-Background": "1" }, redirect: "error" }).catch(() => null);

async function waitForNode(link) {
  if (link.origin === location.origin) {
    while ((await ask(link.dataset.ready))?.status !== Number(link.dataset.status)) await pause(POLL_MS / 3);
  } else {
    await pause(MOVE_MS); // this page may not ask another address
  }
  location.replace(link.href);
}

if (document.querySelector("[data-reload]")) setTimeout(() => location.reload(), POLL_MS);
document.querySelectorAll("[data-ready]").forEach(waitForNode);

// A form with one file sends it as the body, and shows the view again when it was taken.
document.querySelector("[data-upload]")?.addEventListener("submit", async (event) => {
  event.preventDefault();
  const form = event.target;
  if (form.ariaBusy) return;
  const [body] = form.querySelector("[type=file]").files;
  const say = (textContent, className) => Object.assign(form.querySelector("[role=status]"), { textContent, className });
  if (body.size > form.dataset.limit) return say(form.dataset.tooLarge, "notice failed");
  say(form.dataset.sending, "quiet");
  form.ariaBusy = "true";
  const response = await fetch(form.action, { method: "POST", headers: { Accept: "application/json" }, body }).catch(() => null);
  if (response?.ok) return location.assign(`${form.action}?done=saved`);
  const reply = await response?.json().catch(() => null);
  say(reply ? `${reply.what} ${reply.mend}` : `${form.dataset.lost} ${response ? `(HTTP ${response.status})` : ""}`, "notice failed");
  form.ariaBusy = null;
});
