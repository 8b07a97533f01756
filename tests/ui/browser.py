"""Headless Chromium, with queries that wait for the page."""

import contextlib
import json
import os
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Iterator

from selenium import webdriver
from selenium.webdriver.chrome.service import Service

PATIENCE_S = 60
FLAGS = """--headless --disable-gpu --disable-quic --no-first-run --disable-background-networking --disable-sync
    --disable-component-update --disable-dev-shm-usage --no-proxy-server --window-size=1440,1000""".split()


class Browser(webdriver.Chrome):
    def visit(self, url: str) -> None:
        """Loads the page anew, even if only the fragment differs, and forgets the earlier logs."""
        self.get("about:blank")
        self.get_log("browser")
        self.get_log("performance")
        self.get(url)

    def until(self, description: str, condition: Callable[[], object]) -> None:
        end = time.monotonic() + PATIENCE_S
        while not condition():
            if time.monotonic() > end:
                page = self.each("body", "e.innerText")[0][:3000]
                raise AssertionError(f"no {description} at {self.current_url}:\n{page}\n{self.get_log('browser')}")
            time.sleep(0.1)

    def each(self, selector: str, expression: str = "e.textContent") -> list:
        """Evaluates an expression for each matching element `e`, between two updates of the page."""
        return self.execute_script(f"return [...document.querySelectorAll(arguments[0])].map(e => {expression})",
                                   selector)

    def sees(self, selector: str, text: str = "") -> None:
        self.until(f"{selector} with '{text}'", lambda: any(text in found for found in self.each(selector)))

    def misses(self, selector: str) -> None:
        self.until(f"end of {selector}", lambda: not self.each(selector))

    def press(self, *keys: str) -> None:
        webdriver.ActionChains(self).send_keys(*keys).perform()

    def assert_clean(self) -> None:
        """Checks that the console is empty and that all requests went to the page's server."""
        messages = self.get_log("browser")
        assert not messages, messages
        events = [json.loads(entry["message"])["message"] for entry in self.get_log("performance")]
        urls = {event["params"]["request"]["url"] for event in events if event["method"] == "Network.requestWillBeSent"}
        # Chromium's own controls use data URLs.
        allowed = (self.execute_script("return location.origin") + "/", "data:")
        assert urls and all(url.startswith(allowed) for url in urls), urls


def program(name: str) -> str:
    return shutil.which(name) or sys.exit(f"{name} is not in PATH; run `tests/run --install cargo`")


@contextlib.contextmanager
def chromium() -> Iterator[Browser]:
    options = webdriver.ChromeOptions()
    options.binary_location = program("chromium")
    options.set_capability("goog:loggingPrefs", {"browser": "WARNING", "performance": "ALL"})
    options.ignore_local_proxy_environment_variables()
    for flag in FLAGS + ["--no-sandbox"] * (os.geteuid() == 0):
        options.add_argument(flag)
    options.add_argument("--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1")
    with tempfile.TemporaryDirectory(prefix="weft-ui-", ignore_cleanup_errors=True) as home:
        service = Service(program("chromedriver"), env=os.environ | {"HOME": home, "TMPDIR": home})
        with Browser(service=service, options=options) as browser:
            yield browser
