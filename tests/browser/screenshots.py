"""Takes a picture of each page on a desktop and on a phone. Arguments: healthy or failure, a link, a directory."""

import base64
import re
import sys
import time
from pathlib import Path

from browser import PHONE_HEIGHT, PHONE_WIDTH, Browser

STATE, LINK, DIRECTORY = sys.argv[1], sys.argv[2], Path(sys.argv[3])
DESKTOP_WIDTH, DESKTOP_HEIGHT = 1440, 890
# Test hosts show the CPU load of the whole machine. A picture waits for a quiet moment, but not for ever.
QUIET_PERCENT, QUIET_WAIT_SECONDS = 25, 30
SECTIONS = "stacks services jobs volumes routes resources nodes check events access audit"
OBJECTS = (
    "stacks/shop stacks/shop/revisions stacks/shop/backups stacks/shop/logs services/shop_web services/shop_db "
    "services/shop_web/logs services/shop_web/terminal services/report volumes/shop_database volumes/blog_content"
)
browser = Browser()


def wait_for_quiet() -> None:
    end = time.monotonic() + QUIET_WAIT_SECONDS
    while time.monotonic() < end:
        loads = re.findall(r"CPU\s*(\d+)\s*%", " ".join(browser.texts(".host")))
        if loads and max(map(int, loads)) <= QUIET_PERCENT:
            return
        time.sleep(1)
    print("the machine is busy, and the pictures show that")


def picture_for_the_readme() -> None:
    browser.resize(DESKTOP_WIDTH, DESKTOP_HEIGHT)
    browser.visit("/")
    browser.see("Restore", ".incident button")
    browser.see("Promote", ".incident button")
    wait_for_quiet()
    (DIRECTORY / "overview.png").write_bytes(browser.get_screenshot_as_png())


def pictures_of_all_pages(device: str, width: int, height: int) -> None:
    browser.resize(width, height)
    browser.visit("/services/shop_web")
    paths = {page.replace("/", "-"): f"/{page}" for page in [*SECTIONS.split(), *OBJECTS.split()]}
    paths["task"] = browser.link("td a[href*='/tasks/']")
    browser.visit("/volumes/blog_content")
    paths["node"] = browser.link("dd a[href^='/nodes/']")
    paths["overview"] = "/"
    for name, path in paths.items():
        browser.visit(path)
        assert "Not found" not in browser.texts("h1"), path
        assert browser.js("document.documentElement.scrollWidth <= innerWidth"), path
        browser.resize(width, max(height, browser.js("document.documentElement.scrollHeight")))
        (DIRECTORY / f"{STATE}-{device}-{name}.png").write_bytes(browser.get_screenshot_as_png())
        browser.resize(width, height)


def picture_of_a_repair_on_a_phone() -> None:
    """Leaves the dashboard, to put the incident and the plan of its repair side by side."""
    browser.resize(PHONE_WIDTH, PHONE_HEIGHT)
    browser.visit("/")
    restore = ".incident button[data-command$='volume restore blog_content']"
    browser.see("Restore", restore)
    pictures = [browser.get_screenshot_as_png()]
    browser.until(lambda: browser.one(restore).click() or True)
    browser.see("replace blog_content with backup", "dialog[open] #plan")
    browser.one("#confirm:enabled")
    pictures.append(browser.get_screenshot_as_png())

    margin = 8
    images = "".join(
        f'<img style="margin: {margin}px" src="data:image/png;base64,{base64.b64encode(picture).decode()}">'
        for picture in pictures
    )
    page = f'<!doctype html><body style="margin: 0; display: flex; background: #d0d5dd">{images}'
    browser.resize(2 * (PHONE_WIDTH + 2 * margin), PHONE_HEIGHT + 2 * margin)
    browser.get(f"data:text/html;base64,{base64.b64encode(page.encode()).decode()}")
    (DIRECTORY / "phone.png").write_bytes(browser.get_screenshot_as_png())


DIRECTORY.mkdir(parents=True, exist_ok=True)
browser.get(LINK)
if STATE == "healthy":
    browser.see("All is well")
else:
    browser.see("host3 is down", ".incident h2")
    picture_for_the_readme()
pictures_of_all_pages("desktop", DESKTOP_WIDTH, DESKTOP_HEIGHT)
pictures_of_all_pages("phone", PHONE_WIDTH, PHONE_HEIGHT)
if STATE == "failure":
    picture_of_a_repair_on_a_phone()
print("passed")
