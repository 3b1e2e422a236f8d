"""Drives Debian's Chromium and the command line. The environment comes from tests/src/laptop.rs."""

import atexit
import os
import shlex
import subprocess
import time

from selenium import webdriver
from selenium.common.exceptions import WebDriverException
from selenium.webdriver.chrome.service import Service

DEADLINE_SECONDS = 120
PHONE_WIDTH, PHONE_HEIGHT = 390, 844
HIDDEN = """[...document.querySelectorAll("main :is(td, dd, button, input, figcaption, figure small), aside a")]
    .filter((one) => one.getBoundingClientRect().right > innerWidth || one.scrollWidth > one.offsetWidth + 1)
    .map((one) => one.outerHTML)"""
os.environ.setdefault("MUSTER_HOST", os.environ["SOCKET0"])


def muster(line, check=True):
    done = subprocess.run(["muster", *shlex.split(line)], capture_output=True, text=True, check=False)
    assert not check or done.returncode == 0, f"{line}: {done.stderr}"
    return done.stdout.strip() if done.returncode == 0 else ""


def until(condition, describe=str):
    end, error = time.monotonic() + DEADLINE_SECONDS, None
    while time.monotonic() < end:
        try:
            if found := condition():
                return found
        except (WebDriverException, IndexError) as raised:
            error = raised
        time.sleep(0.05)
    raise AssertionError(f"waited in vain ({error}): {describe()}")


def local_link():
    server = subprocess.Popen(["muster", "dashboard", "--local"], stdout=subprocess.PIPE, text=True)
    atexit.register(server.kill)
    return server.stdout.readline().strip()


def hosted_link(flags=""):
    """Opens the access host, and waits until a manager responds there."""
    muster("cluster update --access-host muster.example.test")
    probe = ["curl", "-fsko/dev/null", "--connect-to", f"::{os.environ['HOST0']}:", "https://muster.example.test"]
    until(lambda: subprocess.run(probe, check=False).returncode == 0)
    return muster(f"{flags} dashboard")


class Browser(webdriver.Chrome):
    def __init__(self):
        options = webdriver.ChromeOptions()
        rules = f"MAP *.example.test {os.environ['HOST0']}, MAP *.localhost 127.0.0.1, MAP * ~NOTFOUND"
        for flag in ["headless=new", "no-sandbox", "disable-gpu", "disable-dev-shm-usage", "window-size=1360,1000",
                     "ignore-certificate-errors", f"host-resolver-rules={rules}"]:
            options.add_argument(f"--{flag}")
        options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
        super().__init__(service=Service("/usr/bin/chromedriver"), options=options)
        self.set_script_timeout(DEADLINE_SECONDS)
        atexit.register(self.quit)

    def js(self, expression, *arguments):
        return self.execute_script(f"return {expression}", *arguments)

    def texts(self, selector):
        return self.js("[...document.querySelectorAll(arguments[0])].map(one => one.textContent)", selector)

    def until(self, condition):
        return until(condition, lambda: (self.js("document.body.innerText")[:4000], self.get_log("browser")))

    def see(self, text, selector="main"):
        self.until(lambda: any(text in one for one in self.texts(selector)))

    def one(self, selector):
        return self.until(lambda: self.find_element("css selector", selector))

    def click(self, label):
        path = f"//*[self::a or self::button][text()='{label}']"
        self.until(lambda: self.find_element("xpath", path).click() or True)

    def visit(self, path):
        self.get(self.js("location.origin") + path)
        self.until(lambda: self.texts("[data-state=live] main") and not self.texts(".loading"))

    def link(self, selector: str) -> str:
        return self.until(lambda: self.js("document.querySelector(arguments[0])?.pathname", selector))

    def assert_fits(self, path: str, text: str = "") -> None:
        """Visits a page, waits for the text, and checks that nothing is cut off."""
        self.visit(path)
        self.see(text)
        assert not (hidden := self.js(HIDDEN)), (path, hidden)

    def resize(self, width, height):
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
        self.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", size)

    def console(self):
        return [entry["message"] for entry in self.get_log("browser")]
