// Connects to the server, and merges its pages into the document. All HTML comes from the server, which escapes it.
import * as dialog from "./dialog.js";
import * as logs from "./logs.js";
import * as terminal from "./terminal.js";

// The server pings every 5 s.
const SILENCE_MAX_MS = 12000;
const RETRY_MS = 1000;
const TYPING_MS = 150;
const TOAST_MS = 8000;

const $ = (selector) => document.querySelector(selector);
const url = () => location.pathname + location.search;
// Swedish dates have the form of ISO 8601.
const dates = new Intl.DateTimeFormat("sv", { dateStyle: "short", timeStyle: "medium" });
let socket, silence, retry, typing, toast;

function send(message) {
  if (socket?.readyState === WebSocket.OPEN) socket.send(JSON.stringify(message));
}

// The cookie reaches every port of this host, so it is valid only with the mask, which stays in this origin.
async function post(path, body = "") {
  // A manager of version 0.3 masks the cookie only if the login has this header.
  const headers = { "muster-mask": localStorage.mask || "none" };
  const response = await fetch(path, { method: "POST", headers, body, signal: AbortSignal.timeout(path === "/session" ? 8000 : 60000) });
  if (response.ok && ["/login", "/sign-in"].includes(path)) localStorage.mask = response.headers.get("muster-mask") ?? "";
  return response.json();
}

function parse(html) {
  const template = document.createElement("template");
  template.innerHTML = html;
  for (const time of template.content.querySelectorAll("time")) {
    const at = Date.parse(time.dateTime);
    if (at) time.textContent = dates.format(at);
  }
  for (const input of template.content.querySelectorAll("[data-millis]")) {
    input.defaultValue = dates.format(Number(input.dataset.millis)).replace(" ", "T").slice(0, 16);
  }
  return template.content;
}

const identity = (node) => `${node.nodeName} ${node.id} ${node.dataset?.key}`;

// Changes only what differs, so focus, selection and scroll positions stay. Scripts fill the elements with `data-keep`.
function merge(old, next) {
  const unused = new Map();
  for (const child of old.childNodes) {
    if (!unused.get(identity(child))?.push(child)) unused.set(identity(child), [child]);
  }
  const pairs = [...next.childNodes].map((child) => [unused.get(identity(child))?.shift(), child]);
  for (const child of [...unused.values()].flat()) child.remove();
  let place = old.firstChild;
  for (const [kept, child] of pairs) {
    if (kept === place) place = place.nextSibling;
    else old.insertBefore(kept ?? child, place);
    if (!kept || kept.dataset?.keep !== undefined || kept.isEqualNode(child)) continue;
    if (kept.nodeType !== Node.ELEMENT_NODE) {
      kept.data = child.data;
      continue;
    }
    if (kept.nodeName === "DETAILS") child.open = kept.open;
    for (const name of kept.getAttributeNames()) if (!child.hasAttribute(name)) kept.removeAttribute(name);
    for (const { name, value } of child.attributes) if (kept.getAttribute(name) !== value) kept.setAttribute(name, value);
    if (kept.nodeName === "INPUT" && kept !== document.activeElement) kept.value = child.value;
    merge(kept, child);
  }
}

function setState(state, title = "", html = "") {
  document.body.dataset.state = state;
  $("#banner").hidden = state !== "disconnected" || !$("main");
  $("#banner span").innerHTML = `${html}. What you see may be out of date.`;
  $("#cover h1").textContent = title;
  $("#cover p").innerHTML = html;
  const alarm = $("#alarm") ? `(${$("#alarm").textContent}) ` : "";
  document.title = `${title || alarm + $("main h1").textContent} · ${$(".brand .tag")?.textContent ?? "Muster"}`;
}

function showPage(page) {
  if (page.url !== url()) return;
  const [before, path] = [$("main"), $("main")?.dataset.path];
  const shell = $("#shell");
  if (page.html) merge($("#app"), parse(page.html));
  if (shell !== $("#shell")) terminal.end("");
  if (before && path !== $("main").dataset.path) {
    scrollTo(0, 0);
    $("main").focus({ preventScroll: true });
  }
  if (page.error) setState("disconnected", "Disconnected", page.error);
  else if (page.html) setState("live");
}

function requestView() {
  send(document.hidden ? { type: "pause" } : { type: "view", url: url() });
}

function disconnect() {
  clearTimeout(silence);
  clearTimeout(retry);
  if (socket) socket.onclose = socket.onmessage = null;
  socket?.close();
  terminal.end("The connection was lost.");
}

function reconnect() {
  disconnect();
  setState("disconnected", "Disconnected", "Trying to reach the cluster again");
  retry = setTimeout(connect, RETRY_MS);
}

function watchSilence() {
  clearTimeout(silence);
  silence = setTimeout(reconnect, SILENCE_MAX_MS);
}

async function connect() {
  const code = location.hash.slice(1);
  history.replaceState(null, "", location.origin + url());
  let session;
  try {
    const login = code && (await post("/login", code));
    session = await post("/session");
    if (login && !login.ok) session.html = login.html;
  } catch {
    return reconnect();
  }
  disconnect();
  if (!session.ok) {
    $("#app").replaceChildren();
    $("dialog").close();
    return setState("signed-out", "You are signed out", session.html);
  }
  socket = new WebSocket(`${location.origin.replace("http", "ws")}/socket`, localStorage.mask || []);
  socket.onopen = requestView;
  socket.onclose = reconnect;
  socket.onmessage = ({ data }) => {
    const message = JSON.parse(data);
    watchSilence();
    if (message.type === "page") showPage(message);
    if (message.type === "log") logs.append(message, parse);
    if (message.type === "screen") terminal.draw(message.rows);
    if (message.type === "exit") terminal.end(message.html);
  };
  watchSilence();
}

function notify(html) {
  $("#toast").innerHTML = html;
  clearTimeout(toast);
  toast = setTimeout(() => $("#toast").replaceChildren(), TOAST_MS);
}

const submit = (path, body) => post(path, body).catch(() => ({ html: "There was no response. Check the page before you try again." }));

$("#sign-in")?.addEventListener("submit", async (event) => {
  event.preventDefault();
  $("#sign-in button").disabled = true;
  const { ok, html } = await submit("/sign-in", JSON.stringify({ token: $("#token").value, hours: Number($("#hours").value) || null }));
  $("#sign-in button").disabled = false;
  $("#rejection").innerHTML = html;
  if (!ok) return;
  setState("loading", "Loading…");
  $("#token").value = "";
  connect();
});

const buttons = {
  skip: () => $("main").focus(),
  cancel: () => $("dialog").close(),
  pause: logs.pause,
  download: logs.download,
  start: () => terminal.start(send),
  logout: () => submit("/logout").then(({ ok, html }) => (ok ? connect() : notify(html))),
  theme() {
    const other = matchMedia("(prefers-color-scheme: dark)").matches ? "light" : "dark";
    localStorage.theme = document.documentElement.className = localStorage.theme === other ? "" : other;
  },
};

document.addEventListener("click", (event) => {
  const target = event.target.closest("a[href^='/'], button");
  if (target?.dataset.action) dialog.open(target, submit, notify);
  else if (target?.nodeName === "BUTTON") buttons[target.id]?.();
  else if (target && !event.ctrlKey && !event.metaKey && !event.shiftKey) {
    event.preventDefault();
    clearTimeout(typing);
    $("#menu:popover-open")?.hidePopover();
    history.pushState(null, "", target.href);
    requestView();
  }
});

document.addEventListener("input", ({ target }) => {
  const { parameter } = target.dataset;
  if (!parameter) return;
  clearTimeout(typing);
  typing = setTimeout(() => {
    const next = new URL(location);
    next.searchParams.delete(`${parameter}.page`);
    if (target.value) next.searchParams.set(parameter, target.type === "datetime-local" ? Date.parse(target.value) : target.value);
    else next.searchParams.delete(parameter);
    history.replaceState(null, "", next);
    requestView();
  }, TYPING_MS);
});

document.addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.target.matches("input, textarea")) return;
  event.preventDefault();
  $("input[type=search]")?.focus();
});

document.addEventListener("visibilitychange", requestView);
addEventListener("popstate", () => (location.hash ? connect() : requestView()));
document.documentElement.className = localStorage.theme ?? "";
connect();
