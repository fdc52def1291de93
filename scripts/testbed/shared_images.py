"""Loads the images of a shared study in a browser, without showing them."""

CONNECT = """
async ([way, series]) => {
  const script = document.querySelector("script[src*='/sharing/']").src;
  const { Channel } = await import(new URL("channel.js", script));
  const { parseSecret } = await import(new URL("handshake.js", script));
  const { Leaves, readContent } = await import(new URL("leaves.js", script));
  const secret = parseSecret(location.hash.slice(1));
  const channel = await new Promise((resolve) => {
    const made = new Channel(document.body.dataset.connect, secret, (_, details) => {
      if (details?.way === way) resolve(made);
    });
    made.open("");
    made.run();
  });
  const described = await (await channel.request(`/series/${series}/instances`)).text();
  const contents = await Promise.all(
    described.trim().split("\\n").map((line) => readContent(JSON.parse(line))),
  );
  window.load = async () => {
    const leaves = new Leaves(async (root, index, signal) =>
      (await channel.request(`/leaves/${root}/${index}`, { signal })).arrayBuffer(),
    );
    const began = performance.now();
    await leaves.loadAhead(() => contents);
    return leaves.bytes / (performance.now() - began) / 1000;
  };
}
"""
"""For a page that has opened a link: takes the way, as `direct.js` calls it, and the only series.

Connects by this way. Then `load()` loads all images as the page does, but shows none, and returns
MB/s.
"""
