// The terminal's keyboard and screen. The server emulates the terminal, and sends its rows.

const KEYS = {
  Enter: "\r", Backspace: "\x7f", Tab: "\t", Escape: "\x1b",
  Insert: "\x1b[2~", Delete: "\x1b[3~", PageUp: "\x1b[5~", PageDown: "\x1b[6~",
  F1: "\x1bOP", F2: "\x1bOQ", F3: "\x1bOR", F4: "\x1bOS", F5: "\x1b[15~",
  F6: "\x1b[17~", F7: "\x1b[18~", F8: "\x1b[19~", F9: "\x1b[20~", F10: "\x1b[21~",
};
const CURSOR_KEYS = { ArrowUp: "A", ArrowDown: "B", ArrowRight: "C", ArrowLeft: "D", Home: "H", End: "F" };

const $ = (selector) => document.querySelector(selector);
// Stops the running shell and its listeners.
let running;

// The hidden input has the size of one cell.
function size() {
  const [cell, screen] = [$("#keys"), $("#screen")].map((element) => element.getBoundingClientRect());
  return [Math.floor(screen.height / cell.height), Math.floor(screen.width / cell.width)];
}

// Returns nothing for the keys that produce text, and for those of the browser.
function inputOf({ key, ctrlKey, shiftKey, altKey, metaKey, isComposing }) {
  if (metaKey || isComposing || (shiftKey && (ctrlKey || key === "Tab" || key === "Insert"))) return;
  if (shiftKey && key.startsWith("Page")) return { scroll: key === "PageUp" ? size()[0] : -size()[0] };
  if (CURSOR_KEYS[key]) return { cursor: CURSOR_KEYS[key] };
  if (KEYS[key]) return { keys: KEYS[key] };
  if (ctrlKey && !altKey && /^[a-uw-z[\\\] ]$/.test(key)) return { keys: String.fromCharCode(key.charCodeAt(0) & 31) };
  if (altKey && !ctrlKey && /^[a-z.]$/.test(key)) return { keys: `\x1b${key}` };
}

export function start(send) {
  end("");
  const [keys, screen, [rows, columns]] = [$("#keys"), $("#screen"), size()];
  running = new AbortController();
  running.signal.onabort = () => send({ type: "stop" });
  const on = (target, name, translate) => {
    const listener = (event) => {
      const input = translate(event);
      if (!input) return;
      event.preventDefault();
      send({ type: "terminal", input });
    };
    target.addEventListener(name, listener, { signal: running.signal, passive: false });
  };
  const typed = ({ isComposing }) => {
    if (isComposing) return;
    const input = { keys: keys.value };
    keys.value = "";
    return input;
  };
  on(keys, "keydown", inputOf);
  on(keys, "input", typed);
  on(keys, "compositionend", typed);
  on(keys, "paste", (event) => ({ paste: event.clipboardData.getData("text").replace(/\r?\n/g, "\r") }));
  on(screen, "wheel", (event) => ({ scroll: -3 * Math.sign(event.deltaY) }));
  on(screen, "click", () => getSelection().isCollapsed && keys.focus());
  on(window, "resize", () => screen.offsetParent && { resize: size() });
  screen.replaceChildren();
  $("#ended").replaceChildren();
  keys.disabled = false;
  keys.focus();
  send({ type: "start", task: $("#task").value, rows, columns });
}

export function draw(rows) {
  const screen = $("#screen");
  if (!screen || !running) return;
  while (screen.childElementCount > rows.length) screen.lastChild.remove();
  while (screen.childElementCount < rows.length) screen.append(document.createElement("div"));
  rows.forEach((html, number) => html !== null && (screen.children[number].innerHTML = html));
}

export function end(html) {
  if (running && $("#ended")) {
    $("#ended").innerHTML = html;
    $("#keys").disabled = true;
  }
  running?.abort();
  running = null;
}
