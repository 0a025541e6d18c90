"""A browser tab with the console, and the data that the tests put into nodes."""

import json
import os
from pathlib import Path

from node import ADMIN_PORT
from playwright.sync_api import expect

DESKTOP, PHONE = {"width": 1366, "height": 650}, {"width": 375, "height": 800}
TIMEOUT_MS = 60_000


def launch(playwright, *rules):
    """Starts a browser that can reach only loopback addresses, and the names that `rules` map to them."""
    resolver = ",".join([*rules, "MAP * ~NOTFOUND", "EXCLUDE 127.*"])
    return playwright.chromium.launch(executable_path=os.environ["CHROMIUM"], args=["--disable-gpu", f"--host-resolver-rules={resolver}"])


def admin_url(node):
    return f"{'https' if node.ca else 'http'}://{node.host}:{ADMIN_PORT}"


def append(node, stream, records):
    node.ctl("append", stream, "--import", stdin="".join(f"{json.dumps(record)}\n" for record in records))


def orders(count):
    return [{"key": f"order-{number}", "value": json.dumps({"number": number, "item": "lamp"})} for number in range(count)]


def restore_point(node, name):
    return node.ctl_json("restore-point", "create", name)[0]["time"]


class Console:
    def __init__(self, page):
        self.page, self.errors, self.requests, self.base = page, [], [], ""
        self.content, self.rows = page.locator("#page"), page.locator("#page tbody tr:not(.details)")
        page.set_default_timeout(TIMEOUT_MS)
        page.on("pageerror", lambda error: self.errors.append(error))
        page.on("request", lambda request: self.requests.append(request.url))
        # This includes violations of the content security policy.
        page.on("console", lambda line: line.type == "error" and "Failed to load" not in line.text and self.errors.append(line.text))

    def open(self, node, view="", token=None, base=None):
        self.base = base or admin_url(node)
        self.page.goto(f"{self.base}/ui#/{view}")
        if node.ca and token != "":
            self.enter("Access token", token or (node.data / "admin.token").read_text())
            expect(self.button("Sign out")).to_be_visible()
        self.settle()

    def visit(self, view):
        self.page.goto(f"{self.base}/ui/#/{view}")
        self.settle()

    def settle(self):
        expect(self.content).to_have_attribute("aria-busy", "false")

    def link(self, name):
        return self.page.get_by_role("link", name=name, exact=True)

    def button(self, name):
        return self.page.get_by_role("button", name=name, exact=True)

    def follow(self, *names):
        for name in names:
            self.link(name).first.click()
            self.settle()

    def enter(self, label, text):
        self.page.get_by_label(label).fill(text.strip())
        self.page.keyboard.press("Enter")

    def shows(self, *texts):
        for text in texts:
            expect(self.page.locator("main")).to_contain_text(text)

    def first_column(self):
        self.settle()
        return self.rows.locator("td:first-child").all_inner_texts()

    def grab_slider(self):
        """Presses the mouse on the slider's right end. Returns the slider's left and right ends, and its vertical position."""
        box = self.page.get_by_role("slider").bounding_box()
        left, right, y = box["x"] + 10, box["x"] + box["width"] - 10, box["y"] + box["height"] / 2
        self.page.mouse.move(right, y)
        self.page.mouse.down()
        return left, right, y

    def review(self, name):
        """Checks accessibility and width in both themes, and saves screenshots if SCREENSHOTS names a directory."""
        if not self.page.evaluate("'axe' in window"):
            self.page.evaluate(Path(os.environ["AXE"]).read_text())
        for scheme, viewport in ("dark", PHONE), ("light", DESKTOP):
            self.page.emulate_media(color_scheme=scheme)
            self.page.set_viewport_size(viewport)
            if directory := os.environ["SCREENSHOTS"]:
                self.page.screenshot(path=Path(directory, f"{name}-{scheme}.png"))
            assert self.page.evaluate("document.documentElement.scrollWidth") <= viewport["width"], f"{name} is too wide"
            found = self.page.evaluate("async () => (await axe.run({ runOnly: ['wcag2a', 'wcag2aa'], preload: false })).violations")
            assert not found, (name, scheme, [(rule["id"], rule["nodes"][0]["html"]) for rule in found])
