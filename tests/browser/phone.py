"""From an alert to its repair at the width of a phone, and the other daily work there."""

import json
import os
import signal
from pathlib import Path

from browser import PHONE_HEIGHT, PHONE_WIDTH, Browser, hosted_link, muster, until

COMPOSE = """
services:
  web:
    image: dashboard-test:%d
    command: [sh, -c, "%s"]
    environment: {PASSWORD: hunter%d}
    volumes: ["data:/data"]
    deploy: {update_config: {monitor: 1s}, rollback_config: {monitor: 1s}, resources: {limits: {memory: 64M}}}
    x-muster: {routes: ["app.example.test:80"]}
volumes: {data: {}}
"""
# It passes its rollout, and fails later.
BAD_RELEASE = (
    "[ -e /data/lock ] && echo lock file exists && exit 1; "
    "serve & until [ -e /data/lock ]; do sleep 1; done; echo ROOT CAUSE; exit 3"
)
SECTIONS = "stacks services jobs nodes volumes routes resources check events access audit"
OBJECTS = (
    "stacks/shop stacks/shop/revisions stacks/shop/backups services/shop_web services/shop_web/logs services/report "
    "volumes/shop_data"
)
browser = Browser()


def deploy(version: int, command: str) -> None:
    Path("compose.yml").write_text(COMPOSE % (version, command, version))
    muster("stack deploy -c compose.yml shop")


def confirm(label: str, *plan: str) -> None:
    browser.click(label)
    for line in plan:
        browser.see(line, "dialog[open] #plan")
    assert "hunter" not in browser.page_source
    browser.one("#confirm:enabled").click()
    browser.until(lambda: not browser.texts("dialog[open]"))


def sign_in(token: str) -> None:
    field = browser.one("[data-state=signed-out] #token")
    field.clear()
    field.send_keys(token)
    browser.click("Sign in")


def repair() -> None:
    deploy(1, "exec serve")
    deploy(2, BAD_RELEASE)
    hosted_link()
    muster("cluster update --name prod")
    muster("notify add ops --url-secret url --stack shop --delay 5s")
    muster("exec shop_web touch /data/lock")
    messages = Path("messages")
    message = json.loads(until(lambda: messages.exists() and messages.read_text()).splitlines()[0].split(" ", 1)[1])
    print(message["title"], message["text"], sep="\n")
    assert message["title"] == "Muster: prod: app.example.test is offline, because service shop_web keeps failing"
    until(lambda: muster("events --since 1h --until 0s").count("code 1") > 5)
    assert muster("service logs --raw --search root --until 0s shop_web") == "ROOT CAUSE"
    assert not muster("service logs --until 1h shop_web")

    browser.get(message["url"])
    token = muster("token create olga --role operator --stack shop")
    sign_in(token[:-6] + "000000")
    browser.see("token is wrong", "#rejection")
    assert all("401" in line for line in browser.console())
    sign_in(token)
    browser.see("ROOT CAUSE", ".evidence")
    assert browser.current_url == message["url"] and browser.texts(".brand .tag") == ["prod"]
    assert browser.js("document.querySelector('.evidence').getBoundingClientRect().bottom") < PHONE_HEIGHT
    browser.js("addEventListener('click', () => window.taps = (window.taps ?? 0) + 1)")
    confirm("Roll back stack", "dashboard-test:2 -> dashboard-test:1", "PASSWORD")
    browser.see("running", ".page .status")
    until(lambda: muster("status", check=False))
    print(browser.js("taps"), "taps after the sign-in")
    browser.see("limit: 64 MiB")


def a_dialog_does_only_what_it_shows() -> None:
    muster("service create --name api --replicas 3 --update-monitor 1s dashboard-test:1")
    muster("service scale api=4")
    browser.get(muster("dashboard /services/api"))
    browser.click("Roll back")
    browser.see("4 -> 3", "#plan")
    muster("service scale api=1")
    browser.one("#confirm:enabled").click()
    browser.see("nothing was done", "#failure")
    browser.see("1 -> 4", "#plan")
    assert muster("service inspect -f '{{.Spec.Mode.Replicated.Replicas}}' api") == "1"


def jobs_and_backups() -> None:
    muster("service create -d --name tick --restart-delay 1h dashboard-test:1 true")
    muster("service create -d --name report --schedule '0 3 29 2 *' dashboard-test:1 echo sent the report")
    browser.visit("/services/tick")
    browser.see("waiting", ".page .status")
    browser.visit("/jobs")
    confirm("Pause", "0 3 29 2 *")
    browser.see("paused")
    confirm("Run now", "echo sent the report")
    browser.see("succeeded")
    confirm("Resume", "start runs at 0 3 29 2 *")
    browser.see("Pause", "main button")
    browser.click("report")
    browser.click("Run 1")
    browser.see("sent the report", "#log")
    muster("service create -d --name endless --schedule '0 3 29 2 *' dashboard-test:1 serve")
    browser.visit("/services/endless")
    confirm("Run now")
    confirm("Stop", "stop run 1")
    browser.see("stopped", "td[data-label=Result]")

    muster(f"backup-store add here {os.getcwd()}/store")
    muster("service update --health-cmd true --health-interval 1s shop_web")
    browser.visit("/volumes/shop_data")
    confirm("Back up", "copy shop_data")
    confirm("Verify", "check backup")
    browser.see("verified", "td")
    Path("ops").write_text(muster("token create ops --role operator --stack shop"))
    muster(f"context add --token-file ops ops https://{os.environ['HOST0']}:7443")
    until(lambda: muster("--context ops volume verify shop_data", check=False))
    muster("exec shop_web rm /data/lock")
    confirm("Restore", "tasks of shop_web")
    until(lambda: "lock" in muster("exec shop_web ls /data", check=False))
    browser.see("in-use", ".page .status")
    muster("exec shop_web rm /data/lock")
    browser.visit("/stacks/shop/backups")
    confirm("Restore stack", "replace volume shop_data")
    until(lambda: "lock" in muster("exec shop_web ls /data", check=False))


def nothing_is_hidden() -> None:
    muster("stack allow shop --bind /var/run/docker.sock")
    expected = {"access": "equals root", "check": "app.example.test is offline until", "resources": "shop_default"}
    for page in ["", *SECTIONS.split(), *OBJECTS.split()]:
        browser.assert_fits(f"/{page}", expected.get(page, ""))
    browser.visit("/services/shop_web")
    browser.assert_fits(browser.link("td a[href*='/tasks/']"), "Created")
    browser.assert_fits(browser.link("dd a[href^='/nodes/']"), "Platform")
    browser.visit("//other.example.test/")
    browser.see("Not found")
    browser.click("Menu")
    browser.click("Volumes")
    browser.see("Volumes", "h1")
    assert not browser.texts("#menu:popover-open")


def a_lost_host_is_one_card_with_its_repair() -> None:
    # The browser is connected to the first node.
    node = muster(f"-H {os.environ['SOCKET2']} node inspect -f '{{{{.ID}}}}' self")
    muster(f"volume create --node {node} notes")
    muster("service create --name notes -p 8088:80 --mount source=notes,target=/data dashboard-test:1")
    muster("exec notes touch /data/kept")
    muster("volume backup notes")
    browser.visit("/")
    os.kill(int(os.environ["PID2"]), signal.SIGKILL)
    restore = ".incident button[data-command$='volume restore notes']"
    browser.see("Restore", restore)
    assert len([title for title in browser.texts(".incident h2") if "is down" in title]) == 1
    notes = "[...document.querySelectorAll('tr')].find((row) => row.cells[0].textContent === 'notes').textContent"
    browser.until(lambda: "offline" in browser.js(notes))
    browser.until(lambda: browser.one(restore).click() or True)
    browser.see("replace notes with backup", "dialog[open] #plan")
    browser.one("#confirm:enabled").click()
    browser.until(lambda: "serving" in browser.js(notes))
    until(lambda: "kept" in muster("exec notes ls /data", check=False))
    assert all("/socket" in line or "/session" in line for line in browser.console())


browser.resize(PHONE_WIDTH, PHONE_HEIGHT)
STEPS = [
    repair,
    a_dialog_does_only_what_it_shows,
    jobs_and_backups,
    nothing_is_hidden,
    a_lost_host_is_one_card_with_its_repair,
]
for step in STEPS:
    print(step.__name__)
    step()
    assert not (lines := browser.console()), lines
print("passed")
