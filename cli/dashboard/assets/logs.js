// The log box. It keeps a bounded number of lines, in blocks that the browser lays out only while they are in view.

const LINES_MAX = 5000;
const BLOCK_LINES = 100;

const box = () => document.querySelector("#log");
const isPaused = () => document.querySelector("#pause")?.getAttribute("aria-pressed") === "true";
// What has arrived for each box since it was last drawn.
const waiting = new WeakMap();

export function append({ key, html, replaces }, parse) {
  const log = box();
  if (log?.dataset.key !== key) return;
  const before = (!replaces && waiting.get(log)) || { replaces, lines: [] };
  waiting.set(log, { ...before, lines: [...before.lines, ...parse(html).children].slice(-LINES_MAX) });
  if (!isPaused()) draw(log);
}

function draw(log) {
  const { replaces, lines = [] } = waiting.get(log) ?? {};
  waiting.delete(log);
  if (replaces || !log.firstChild) log.replaceChildren(document.createElement("div"));
  const blocks = log.firstChild;
  const [size, max] = log.dataset.lines ? [1, Number(log.dataset.lines)] : [BLOCK_LINES, LINES_MAX];
  for (const line of lines) {
    if (!blocks.lastChild || blocks.lastChild.childElementCount >= size) blocks.append(document.createElement("div"));
    blocks.lastChild.append(line);
  }
  while (blocks.childElementCount * size > max) blocks.firstChild.remove();
}

export function pause() {
  const button = document.querySelector("#pause");
  button.setAttribute("aria-pressed", !isPaused());
  button.textContent = isPaused() ? "Resume" : "Pause";
  if (!isPaused() && waiting.has(box())) draw(box());
}

export function download() {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob([...box().querySelectorAll("p")].map((line) => `${line.textContent}\n`)));
  link.download = `${document.querySelector("h1").textContent}.log`;
  link.click();
  URL.revokeObjectURL(link.href);
}
