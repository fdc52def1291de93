/**
 * The way to the clinic that shares a study: a WebSocket to the meeting place, which passes on
 * encrypted messages (PROTOCOL 15.2). A lost connection is made again.
 */

import { connectDirectly } from "./direct.js";
import { beginHandshake } from "./handshake.js";
import { Requests } from "./requests.js";

const FIRST_PAUSE_MS = 500;
const LONGEST_PAUSE_MS = 30_000;
const SILENT_MS = 8000;
const SILENT_AFTER_SLEEP_MS = 3000;

/**
 * The secret by which a browser goes on without using the link again. The tab's storage keeps one
 * for each link, for a page that is loaded again. Some people allow no storage.
 */
const stored = {
  get resume() {
    try {
      return sessionStorage.getItem(location.hash) ?? "";
    } catch {
      return "";
    }
  },
  set resume(secret) {
    try {
      sessionStorage.setItem(location.hash, secret);
    } catch {}
  },
};

export class Channel {
  /** Called with events of the clinic while the study is open. */
  onEvent = () => {};
  #address;
  #key;
  #onState;
  #requests = new Requests(); // of the viewer, which wait until the study is open
  #opening = null; // requests of the present connection: only to open the study
  #send = null;
  #ice = []; // servers that help to find a direct way
  #ended = null; // aborts with the present connection
  #resume = stored.resume;
  #code = this.#resume ? "" : null; // null until a user wants to open the study
  #isOver = false;
  #pause = FIRST_PAUSE_MS;
  #interrupt = () => {}; // ends the present connection
  #check = () => {}; // ends it if nothing has arrived since the last check
  #wake = () => {}; // ends the pause before the next one

  /**
   * `address` is where the meeting place connects browsers, `secret` that of `parseSecret`.
   *
   * `onState` is called with a state and its details. It ends with one that no new attempt changes.
   * `ready`: the clinic has answered, and says who shares; `open`: requests are answered.
   */
  constructor(address, secret, onState) {
    this.#address = new URL(address + secret.clinic, location.href);
    this.#address.protocol = this.#address.protocol.replace("http", "ws");
    this.#key = secret.key;
    this.#onState = onState;
  }

  /** Like `fetch`, for a path at the clinic. */
  async request(path, options) {
    const response = await this.#requests.request(path, options);
    await this.#checkState(response);
    return response;
  }

  /** End if the link was revoked meanwhile. */
  async #checkState(response) {
    if (response.status !== 403) return;
    const { state } = await response.clone().json();
    if (state) this.#finish(state);
  }

  /** Let all requests fail with this text, after a state that no new attempt changes. */
  end(text) {
    this.#requests.end(new Error(text));
  }

  /** Servers that help to find a direct way. */
  get ice() {
    return this.#ice;
  }

  /** Send what needs no response, if the clinic is reached. */
  sendEvent(event) {
    this.#opening?.sendEvent(event);
  }

  /** Open the study as soon as the clinic is reached. */
  open(code) {
    this.#code = code;
    if (this.#opening) this.#sendOpen();
    else this.#wake();
  }

  /** Stay connected until the link cannot be opened any more. */
  async run() {
    addEventListener("online", () => {
      this.#interrupt();
      this.#wake();
    });
    document.addEventListener("visibilitychange", () => {
      if (document.hidden) return;
      // The connection has often ended without a word while a telephone slept.
      this.#wake();
      this.#check();
      setTimeout(() => this.#check(), SILENT_AFTER_SLEEP_MS);
    });
    while (!this.#isOver) {
      const state = await this.#connect();
      this.#opening = null;
      this.#ended?.abort();
      this.#requests.lose(this.#send);
      if (this.#isOver) return;
      if (state === "not_valid") this.#finish(state);
      else this.#onState(state);
      await new Promise((resolve) => {
        this.#wake = resolve;
        setTimeout(resolve, this.#pause * (0.75 + Math.random() / 2));
      });
      this.#pause = Math.min(2 * this.#pause, LONGEST_PAUSE_MS);
    }
  }

  #finish(state, details) {
    this.#isOver = true;
    this.#interrupt();
    this.#onState(state, details);
  }

  /** Connect once, and take messages until the connection ends. Returns the reason. */
  async #connect() {
    let reason = "no_meeting_place";
    const socket = new WebSocket(this.#address);
    socket.binaryType = "arraybuffer";
    const arrived = new ReadableStream({
      start: (controller) => {
        socket.onmessage = ({ data }) => controller.enqueue(data);
        socket.onclose = () => controller.close();
        this.#interrupt = (why) => {
          reason = why ?? reason;
          socket.onclose = socket.onmessage = null;
          controller.error(new Error("The connection is no longer in use."));
        };
      },
    });
    const reader = arrived.getReader();
    let isSilent = false;
    let timer = 0;
    let received = Promise.resolve();
    const read = async () => {
      const { value, done } = await reader.read();
      isSilent = false;
      if (done) throw new Error("The connection is lost.");
      return value;
    };
    try {
      const { error, ice } = JSON.parse(await read());
      this.#ice = ice;
      if (error) return error === "unknown" ? "not_valid" : error;
      reason = "lost";
      const handshake = await beginHandshake(this.#key);
      socket.send(handshake.first);
      const answer = await read();
      if (!answer.byteLength) return "not_valid";
      const sealed = await handshake.finish(answer);
      this.#begin(socket, sealed);
      // A telephone that changes its network does not notice that the connection has ended. Any
      // answer shows that it has not.
      this.#check = () => {
        if (isSilent) this.#interrupt();
        else this.#opening.request("/alive").then((response) => this.#checkState(response));
        isSilent = true;
      };
      timer = setInterval(this.#check, SILENT_MS);
      for (;;) {
        // Several messages are decrypted at the same time, and received in their order.
        const next = Promise.all([sealed.open(await read()), received]);
        received = next.then(([message]) => {
          this.#opening.receive(message);
          this.#requests.receive(message);
        });
        received.catch(() => this.#interrupt());
      }
    } catch {
      return reason;
    } finally {
      await received.catch(() => {});
      clearInterval(timer);
      this.#check = () => {};
      this.#interrupt();
      socket.close();
    }
  }

  #begin(socket, sealed) {
    let last = Promise.resolve();
    this.#send = (message) => {
      const encrypted = sealed.seal(message);
      last = last.then(async () => {
        const data = await encrypted;
        if (socket.readyState === WebSocket.OPEN) socket.send(data); // in their order
      });
    };
    this.#opening = new Requests();
    this.#opening.onEvent = (event) =>
      event.event === "ready" ? this.#greet(event) : this.onEvent(event);
    this.#opening.use(this.#send);
    this.#ended = new AbortController();
  }

  // ------------------------------------------------------------ opening the study

  #greet(greeting) {
    if (greeting.state !== "open" && !(greeting.state === "used" && this.#resume)) {
      this.#finish(greeting.state, greeting);
      return;
    }
    this.#onState("ready", greeting);
    if (this.#code !== null) this.#sendOpen();
  }

  async #ask(path, content) {
    const body = JSON.stringify(content);
    return (await this.#opening.request(path, { method: "POST", body })).json();
  }

  async #sendOpen() {
    // This is kept before the answer comes, which may be lost after the clinic has counted this
    // use.
    if (!this.#resume) this.#resume = stored.resume = crypto.randomUUID();
    const body = { code: this.#code, resume: this.#resume };
    const answer = await this.#ask("/open", body).catch(() => ({}));
    if (answer.state === "open") {
      this.#pause = FIRST_PAUSE_MS;
      this.#requests.use(this.#send);
      this.#onState("open");
      connectDirectly({
        ice: this.#ice,
        ask: async (offer) => (await this.#ask("/direct", { offer })).answer,
        requests: this.#requests,
        onWay: (way) => this.#onState("way", { way }),
        signal: this.#ended.signal,
      });
    } else if (answer.state === "wrong_code") {
      if (this.#code) this.#onState("wrong_code");
      this.#code = null;
    } else if (answer.state) this.#finish(answer.state);
    else this.#interrupt("failed"); // the clinic's computer has a problem
  }
}
