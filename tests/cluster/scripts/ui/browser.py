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

    def agrees(self, description: str, shown: Callable[[], object], wanted: Callable[[], object]) -> None:
        """Waits until the page shows what the command line says. Both may change meanwhile."""
        last = []

        def is_equal() -> bool:
            last[:] = wanted(), shown()
            return last[0] == last[1]

        try:
            self.until(description, is_equal)
        except AssertionError as error:
            raise AssertionError(f"wanted {last[0]}, shown {last[1]}") from error

    def rows(self, *titles: str) -> list[list[str]]:
        """Returns these columns of the table, sorted."""
        cells = f"{json.dumps(titles)}.map(title => e.querySelector(`[data-title='${{title}}']`)?.textContent ?? '')"
        return sorted(self.each("tbody tr", cells))

    def facts(self) -> dict[str, str]:
        """Returns the named values in the panel."""
        return dict(self.each("aside dt", "[e.textContent, e.nextSibling.textContent]"))

    def go(self, fragment: str) -> None:
        """Follows a link within the page."""
        self.execute_script("location.hash = arguments[0]", fragment)

    def click(self, selector: str, x: float = 0.5, y: float = 0.5) -> None:
        """Clicks with the mouse at a fraction of an element's size, on whatever is on top there."""
        self.sees(selector)
        box = self.each(selector, "(e.scrollIntoView({block: 'nearest'}), e.getBoundingClientRect().toJSON())")[0]
        place = dict(x=box["x"] + x * box["width"], y=box["y"] + y * box["height"], button="left", clickCount=1)
        for kind in ["mousePressed", "mouseReleased"]:
            self.execute_cdp_cmd("Input.dispatchMouseEvent", dict(type=kind, **place))

    @contextlib.contextmanager
    def phone(self, width: int = 390) -> Iterator[None]:
        metrics = dict(width=width, height=800, deviceScaleFactor=1, mobile=True)
        self.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", metrics)
        yield
        self.execute_cdp_cmd("Emulation.clearDeviceMetricsOverride", {})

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


def run_cases(cases: list[Callable], *arguments: object) -> None:
    for case in cases:
        start = time.monotonic()
        case(*arguments)
        print(f"ok {time.monotonic() - start:4.1f} s  {case.__name__}", flush=True)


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
