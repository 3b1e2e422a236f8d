// The confirmation of a button. Only the plan that is on the screen can be confirmed.

const TYPING_MS = 250;

const $ = (selector) => document.querySelector(selector);
// A response for any other request is outdated.
let shown;

export function open(button, post, notify) {
  const { command, confirmation, consequence } = button.dataset;
  const [action, amount] = [JSON.parse(button.dataset.action), $("#amount input")];

  async function plan(delay = 0) {
    const request = (shown = { ...action, number: amount.valueAsNumber });
    $("#command").textContent = command + (amount.disabled ? "" : amount.value);
    $("#confirm").disabled = true;
    $("#plan").className = "muted";
    $("#plan").textContent = amount.validationMessage || "Planning…";
    await new Promise((done) => setTimeout(done, delay));
    if (shown !== request || amount.validationMessage) return;
    const { ok, html, basis } = await post("/plan", JSON.stringify(request));
    if (shown !== request) return;
    request.basis = basis;
    $("#plan").className = ok ? "" : "bad";
    $("#plan").innerHTML = html;
    $("#confirm").disabled = !ok;
  }

  $("dialog form").onsubmit = async (event) => {
    event.preventDefault();
    const request = shown;
    $("#confirm").disabled = true;
    const { ok, html } = await post("/action", JSON.stringify(request));
    if (ok && shown === request) $("dialog").close();
    if (shown !== request || !$("dialog").open) return notify(html);
    $("#failure").innerHTML = html;
    plan();
  };
  $("#amount").hidden = amount.disabled = action.kind !== "Scale";
  amount.value = action.number;
  amount.oninput = () => plan(TYPING_MS);
  $("#question").textContent = `${button.textContent} ${action.name}?`.replace(/^Run now (.*)\?$/, "Run $1 now?");
  $("#consequence").textContent = consequence;
  $("#confirm").textContent = confirmation;
  $("#failure").replaceChildren();
  plan();
  $("dialog").showModal();
  amount.select();
}
