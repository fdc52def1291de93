// The view "Attach": sends each chosen file, and says what has become of it.

const form = document.getElementById("attach");
const texts = JSON.parse(form.dataset.texts);
const [results, button] = [form.querySelector(".results"), form.querySelector("button")];

async function send(file, study, to) {
  if (file.size > form.dataset.limit) throw new Error(form.dataset.tooLarge);
  const title = form.elements.title.value.trim() || file.name.replace(/\.[^.]+$/, "");
  const response = await fetch(`${form.dataset.attach}${encodeURIComponent(study)}?to=${to}`, {
    method: "POST",
    headers: { Accept: "application/json", "X-Title": encodeURIComponent(title) },
    body: file,
  });
  const reply = await response.json().catch(() => ({ what: `HTTP ${response.status}`, mend: "" }));
  if (!response.ok) throw new Error(`${reply.what} ${reply.mend}`);
  return reply;
}

function add(name, properties) {
  return results.appendChild(Object.assign(document.createElement(name), properties));
}

form.addEventListener("submit", async (event) => {
  event.preventDefault();
  button.disabled = true;
  results.replaceChildren();
  let stored = null;
  for (const file of form.elements.files.files) {
    const say = (key) => texts[key].replace("{name}", () => file.name);
    const line = add("p", { textContent: say("sending") });
    try {
      // Further files join the study that the first one has made.
      stored = await (stored ? send(file, stored.study, "study") : send(file, form.dataset.study, form.elements.to.value));
      Object.assign(line, { textContent: say("attached"), className: "good" });
    } catch (error) {
      Object.assign(line, { textContent: `${say("refused")} ${error.message}`, className: "bad" });
    }
  }
  button.disabled = false;
  if (!stored) return;
  form.elements.files.value = form.elements.title.value = "";
  const href = `${form.dataset.images}${encodeURIComponent(stored.study)}#${stored.series}`;
  add("a", { href, textContent: texts.open, className: "button" }).focus();
});
