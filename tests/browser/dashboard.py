"""A user's day in the dashboard. A message in the browser's console fails a step, unless the step provokes it."""

import os
import signal
import subprocess

from browser import (
    PHONE_HEIGHT,
    PHONE_WIDTH,
    Browser,
    hosted_link,
    local_link,
    muster,
    until,
)
from selenium.webdriver import Keys

MARKUP = "<img src=x onerror=alert(1)><script>alert(2)</script>"
COMPOSE = """
services:
  web:
    image: dashboard-test:%d
    command: [sh, -c, "echo '%s'; exec serve"]
    environment: {PASSWORD: hunter2}
    deploy: {replicas: 2, labels: {note: "%s"}, update_config: {monitor: 1s}, rollback_config: {monitor: 1s}}
    x-muster: {routes: ["app.example.test:80"]}
  db: {image: "dashboard-test:1", volumes: ["data:/data"]}
volumes: {data: {}}
"""
PAGES = ["/", "/stacks", "/services", "/nodes", "/volumes", "/routes", "/events", "/audit"]
browser = Browser()


def step(function):
    print(function.__name__)
    function()
    assert not (messages := browser.console()), messages


def act(label, command, keys=""):
    browser.click(label)
    if keys:
        browser.switch_to.active_element.send_keys(keys)
    browser.see(command.replace("muster ", f"muster -H unix://{os.environ['SOCKET0']} "), "dialog[open] #command")
    browser.one("#confirm:enabled").send_keys(Keys.ENTER)
    # An election or a newer version of the object rejects the first attempt.
    again = "document.querySelector('dialog[open]:has(#failure:not(:empty)) #confirm:enabled')?.click()"
    browser.until(lambda: browser.js(again) or not browser.texts("dialog[open]"))


def status(*flags):
    curl = ["curl", "-sko/dev/null", "-w%{http_code}", "--connect-to", f"muster.example.test::{os.environ['HOST0']}:"]
    return subprocess.run([*curl, *flags], capture_output=True, text=True, check=False).stdout


def use_twice(link):
    browser.get(link)
    browser.see("node", "main .verdict")
    origin, code = link.split("/#")
    own = [f"-HOrigin: {origin}", "-HSec-Fetch-Site: same-origin"]
    assert code not in browser.current_url and browser.js("document.cookie") == ""
    assert status(*own, "-d", code, f"{origin}/login") == "401"
    assert status(*own, f"{origin}/socket") == status(*own, "-d{}", f"{origin}/action") == "401"
    assert status("-HHost: rebound.test", origin) == "421"
    # A server at another port of this host gets the cookie. With the mask, only the empty body is rejected.
    cookies = "; ".join(f"{cookie['name']}={cookie['value']}" for cookie in browser.get_cookies())
    action = [*own, f"-b{cookies}", "-d{}", f"{origin}/action"]
    assert status(*action) == status(*own, f"-b{cookies}", f"{origin}/socket") == "401"
    assert status(*action, f"-Hmuster-mask: {browser.js('localStorage.mask')}") == "400"


@step
def an_empty_cluster():
    use_twice(local_link())
    browser.see("All is well")
    browser.see("No applications yet")


@step
def a_deployment_appears_by_itself_and_markup_stays_text():
    for version in [1, 2]:
        with open("compose.yml", "w") as file:
            file.write(COMPOSE % (version, MARKUP, MARKUP))
        muster("stack deploy -c compose.yml shop")
    muster("service create -d --name broken --constraint node.labels.disk==ssd dashboard-test:1")
    muster(f"--context viewer volume rm '{MARKUP}'", check=False)
    browser.see("shop_web.2", ".host .task.running")
    browser.see("node.labels.disk", ".problems")
    browser.until(lambda: browser.texts("[data-key=Applications] td:first-child") == ["broken", "shop"])
    browser.see("app.example.test", "td[data-label=Addresses] a[href^='https://app.example.test']")
    browser.see("serving", "td[data-label=Status]")
    browser.see("revision 2", "td[data-label='Last release']")
    browser.click("shop")
    browser.see("shop_data", "[data-key=Volumes]")
    browser.click("shop_web")
    browser.see(MARKUP, "#log")
    browser.see(MARKUP, "dl")
    browser.until(lambda: browser.texts("figcaption strong")[1].endswith("iB") and browser.texts("path.mark"))
    browser.resize(375, 700)
    for path in ["/services/shop_web", "/stacks/shop/logs", "/volumes/shop_data", f"/services?services={MARKUP}", *PAGES]:
        browser.visit(path)
        assert not browser.texts("main img, main script") and "hunter2" not in browser.page_source, path
        assert browser.js("document.documentElement.scrollWidth <= innerWidth"), path
    browser.see("volume rm")
    browser.resize(1360, 900)


@step
def tables_are_sorted_and_filtered_with_the_keyboard():
    browser.visit("/services")
    browser.one("th:nth-child(3) a").send_keys(Keys.ENTER)
    browser.until(lambda: browser.texts("td:first-child") == ["shop_web", "shop_db", "broken"])
    browser.switch_to.active_element.send_keys("/")
    browser.switch_to.active_element.send_keys("DB")
    browser.until(lambda: browser.texts("td:first-child") == ["shop_db"])


@step
def each_button_does_what_its_command_does():
    browser.visit("/stacks/shop/revisions")
    browser.see("dashboard-test:1 -> dashboard-test:2")
    act("Roll back stack", "muster stack rollback shop")
    browser.see("Revision 3deployed", "tr")
    browser.visit("/services/shop_web")
    act("Scale", "muster service scale shop_web=3", "3")
    browser.see("3 of 3 tasks")
    muster("service update -d --canary 1 --image dashboard-test:2 shop_web")
    browser.one(".host .task.outdated")
    act("Promote", "muster service promote shop_web")
    browser.see("completed", ".rollout .status")
    act("Roll back", "muster service rollback shop_web")
    browser.see("rolled back", ".rollout .status")
    muster("service update -d --label-add later=yes shop_web")
    browser.see("later", "[data-key='Last change']")
    assert "later" not in browser.texts(".rollout")[0]
    browser.visit("/services/shop_db")
    act("Restart", "muster service update --force shop_db")
    browser.see("completed", ".rollout .status")
    muster(f"backup-store add here {os.getcwd()}/store")
    browser.visit("/volumes/shop_data")
    act("Back up", "muster volume backup shop_data")
    browser.see("snapshot", "td")
    holder = browser.until(lambda: browser.texts("dd a")[0])
    browser.visit("/nodes")
    browser.click(next(name for name in browser.texts("td a") if name != holder))
    act("Drain", "--availability drain")
    browser.see("No task runs here")
    act("Activate", "--availability active")


@step
def a_terminal_and_a_long_log():
    use_twice(hosted_link())
    browser.visit("/services/shop_db/terminal")
    browser.one("#task option")
    browser.click("Start a shell")
    browser.see("#", "#screen")
    browser.one("#keys").send_keys(r"printf '\033[31m<b>%d\033[m\n' $((6*7))", Keys.ENTER)
    browser.see("<b>42", "#screen [data-fg='1']")
    browser.click("Logs")
    browser.one("#log")
    browser.click("Terminal")
    browser.one("#shell:not([hidden]) #keys").send_keys("exit 3", Keys.ENTER)
    browser.see("code 3", "#ended")
    browser.click("Logs")
    browser.one("#log")
    muster("exec shop_db sh -c 'seq 100000 | sed s/$/./ >/proc/1/fd/1'")
    browser.see("100000.", "#log p:last-child")
    assert len(browser.texts("#log p")) <= 5000
    browser.one("[type=search]").send_keys("12345.")
    browser.until(lambda: browser.texts("#log mark") == ["12345."] and len(browser.texts("#log p")) == 1)


@step
def a_sibling_subdomain_can_neither_read_nor_change():
    browser.get("https://app.example.test/")
    reached = browser.js("""Promise.all([
        fetch("https://muster.example.test/action",
            {method: "POST", mode: "no-cors", credentials: "include", body: '{"kind":"Scale","name":"shop_web","number":0}'}
        ).then(() => false, () => false),
        fetch("https://muster.example.test/", {credentials: "include"}).then(() => true, () => false),
        new Promise((done) => Object.assign(new WebSocket("wss://muster.example.test/socket"),
            {onopen: () => done(true), onerror: () => done(false)})),
    ])""")
    assert reached == [False] * 3 and muster("service inspect -f '{{.Spec.Mode.Replicated.Replicas}}' shop_web") == "3"
    browser.get("about:blank")
    assert any("WebSocket" in message and "403" in message for message in browser.console())
    assert not muster("service update -d --route-add muster.example.test/x:80 shop_db", check=False)


@step
def a_viewer_sees_its_stack_until_its_token_is_removed():
    browser.get(hosted_link("--context viewer"))
    browser.see("shop_web")
    assert "broken" not in browser.page_source and "Audit" not in browser.texts("nav a")
    browser.visit("/services/shop_web")
    assert not browser.texts("[data-action]")
    body = '{"kind":"Scale","name":"shop_web","number":0}'
    post = "fetch('/action', {method: 'POST', headers: {'muster-mask': localStorage.mask}, body: arguments[0]})"
    assert "needs the role operator" in browser.js(f"{post}.then(r => r.text())", body)
    muster("token rm viewer")
    browser.see("signed out", "#cover")
    assert "shop_web" not in browser.js("document.body.innerText")


@step
def the_page_survives_the_loss_of_the_leader():
    browser.get(hosted_link())
    browser.see("leader", ".host")
    leads = lambda node: "true" == muster(f"-H {os.environ[f'SOCKET{node}']} node inspect -f '{{{{.ManagerStatus.Leader}}}}' self", False)
    leader = until(lambda: next(filter(leads, "012"), None))
    os.kill(int(os.environ[f"PID{leader}"]), signal.SIGKILL)
    browser.see("is down", "[data-state=live] .incident h2")
    node = browser.link(".host.down a[href^='/nodes/']")
    browser.resize(PHONE_WIDTH, PHONE_HEIGHT)
    browser.assert_fits(node, "Platform")
    for path in ["/services/shop_web", "/volumes/shop_data", "/check", *PAGES]:
        browser.assert_fits(path)
    assert all("/socket" in message or "/session" in message for message in browser.console())
    browser.click("Menu")
    browser.click("Sign out")
    browser.see("signed out", "#cover")


print("passed")
