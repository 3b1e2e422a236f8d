"""The figures of `bench dashboard`. The first node is the only manager, and runs no task."""

import os
import statistics
import sys
import time

from browser import Browser, hosted_link, muster

SERVICES, SECONDS, ROUNDS, TABS = int(sys.argv[1]), 20, 7, 10
PAGES = ["/", "/services", "/stacks", "/stacks/big", "/nodes", "/services/big_s1"]
# Notes the frame after the first page, and the longest task of the main thread.
PROBE = """
window.usable = new Promise((done) => new MutationObserver(() => {
    if (document.querySelector("main table")) requestAnimationFrame(() => setTimeout(() => done(performance.now())));
}).observe(document, {childList: true, subtree: true}));
window.longest = 0;
new PerformanceObserver((list) => list.getEntries().forEach((task) => longest = Math.max(longest, task.duration)))
    .observe({type: "longtask"});
"""


def report(what, values, target):
    median = statistics.median(values)
    print(f"{what:34}{median:6.0f} ms (at most {max(values):4.0f})  {median / target:.2f} of the target")


def cpu(with_changes):
    def used():
        with open(f"/proc/{os.environ['PID0']}/stat") as stat:
            return sum(map(int, stat.read().split()[13:15]))

    before, began = used(), time.monotonic()
    for second in range(SECONDS):
        if with_changes:
            muster(f"service scale -d big_s0={11 - second % 2}")
        time.sleep(max(0, began + second + 1 - time.monotonic()))
    return (used() - before) / (time.monotonic() - began)


def deploy(services):
    with open("compose.yml", "w") as file:
        file.write("services:\n" + services)
    muster("stack deploy --quiet -c compose.yml big")


def large_cluster():
    deploy("".join(f"  s{n}: {{image: 'app:1', scale: 10, network_mode: host}}\n" for n in range(SERVICES)))
    without = [cpu(False), cpu(True)]
    browser.get(hosted_link())
    browser.see(f"{SERVICES * 10} of")
    origin = browser.js("location.origin")
    for path in PAGES:
        report(f"load of {path}", [browser.get(origin + path) or browser.js("usable") for _ in range(ROUNDS)], 500)
    browser.visit("/")
    delays = []
    for more in range(1, ROUNDS + 1):
        began = time.monotonic()
        muster(f"service scale -d big_s1={10 + more}")
        browser.see(f"of {SERVICES * 10 + more} tasks", ".verdict")
        delays.append((time.monotonic() - began) * 1000)
    report("from a command to the page", delays, 1000)
    for tab in range(1, TABS):
        browser.switch_to.new_window("window")
        browser.get(origin + PAGES[tab % len(PAGES)])
        browser.one("main")
    assert not any(browser.switch_to.window(tab) or browser.js("document.hidden") for tab in browser.window_handles)
    for what, before, after in zip(["at rest", "one change a second"], without, [cpu(False), cpu(True)]):
        print(f"manager, {what:21}{before:4.1f} % of a core, {after:4.1f} % with {TABS} tabs  {(after - before) / 5:.2f} of the target")
    for tab in browser.window_handles:
        browser.switch_to.window(tab)
        browser.get("about:blank")
    print(f"manager, {'after the last tab':21}{cpu(False):4.1f} % of a core")


def long_log():
    deploy("  log: {image: 'bench:1'}\n")
    browser.get(hosted_link())
    browser.one("main")
    browser.visit("/services/big_log/logs")
    browser.js("longest = 0")
    began = time.monotonic()
    muster(f"exec big_log sh -c 'seq 100000 | sed s/$/-{'x' * 80}/ >/proc/1/fd/1'")
    browser.see("100000-", "#log p:last-child")
    print(f"100,000 lines of log: {time.monotonic() - began:.1f} s; longest task above 50 ms: {browser.js('longest')} ms")


muster("node update --availability drain self")
browser = Browser()
browser.execute_cdp_cmd("Page.addScriptToEvaluateOnNewDocument", {"source": PROBE})
large_cluster() if SERVICES else long_log()
