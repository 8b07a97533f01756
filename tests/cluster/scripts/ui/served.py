"""The page and its server on a healthy lab. Each case continues from the previous one."""

import itertools
import json
from urllib.parse import urlsplit

from browser import Browser, run_cases
from lab import CLIENT, SERVER, two_hosts
from selenium.webdriver import Keys
from server import Ui, serve

MARKUP = "<img src=x onerror=alert(1)><u>text</u>"
PASSWORD = "password-7f3a91"
READS = [f"/api/{name}" for name in "status nodes networks services endpoints findings flows events".split()]
READS += ["/api/policies", "/api/volumes"]
ROUTES = [("POST", "/api/trace"), ("POST", "/api/paths"), *(("GET", path) for path in READS)]


def run(page: Browser, program: str) -> None:
    with two_hosts(program) as lab, serve(lab) as ui:
        run_cases([change_appears_live, traffic_appears, markup_stays_text, trace_runs_by_keyboard, views_show_the_lab,
                   password_stays_secret, requests_are_refused, new_tab_gets_the_token, page_needs_token,
                   lost_server_is_marked], page, ui)


def change_appears_live(page: Browser, ui: Ui) -> None:
    page.visit(ui.url)
    page.sees(".empty", "No containers")
    assert "token" not in page.current_url
    ui.lab.on("h1", "weft network create app")
    ui.lab.on("h1", "weft service create site --network app --label", f"note={MARKUP}")
    page.sees(".box", "site: 0/0")
    ui.lab.on("h2", "weft run --network app --name site1 --service site --detach -- /usr/bin/python3 -c", SERVER)
    page.sees(".box", "site: 1/1")


def traffic_appears(page: Browser, ui: Ui) -> None:
    ui.lab.on("h1", "weft run --network app --name client --detach -- /usr/bin/python3 -c", CLIENT, PASSWORD)
    page.sees(".edge", "client → site: 80/tcp")
    # A refused connection is traffic too, and the trace needs the server.
    page.until("listener", lambda: ui.lab.on("h2", "weft exec site1 -- ss -Hltn sport = 80"))
    page.press("9")
    page.sees("tr", "client" "site" "80/tcp" "app")


def markup_stays_text(page: Browser, _: Ui) -> None:
    page.press("1")
    page.sees(".box")
    page.press(Keys.RIGHT, Keys.RIGHT, Keys.ENTER)
    page.sees("aside:focus", f"note={MARKUP}")
    assert not page.each("#workspace :is(img, u)")
    page.press(Keys.ESCAPE)
    page.sees(".box:focus", "site")


def trace_runs_by_keyboard(page: Browser, _: Ui) -> None:
    page.press("t")
    page.sees("#from:focus")
    page.press("client", Keys.TAB, "site:80", Keys.ENTER)
    page.sees("#verdict[data-outcome=reached]")
    page.sees(".hops", "h2")
    page.sees(".command", "weft trace client site:80")
    page.press("1", Keys.ENTER)
    page.sees("#verdict[data-outcome=refused] .remedy")
    page.press(Keys.TAB, Keys.ESCAPE)
    page.misses("aside")


def views_show_the_lab(page: Browser, _: Ui) -> None:
    for key, selector, text in [("2", "tr", "h1 – h2" "working"), ("3", ".tile", "site1"), ("4", "td", "1/1"),
                                ("5", "h2", "No tasks"), ("6", "td", "ingress"), ("7", "h2", "No policies"),
                                ("8", "h2", "No volumes"), ("0", "tr", "client" "created"),
                                ("p", "main :is(h1, h2)", "roblems")]:
        page.press(key)
        page.sees(selector, text)
        assert not page.each("#workspace :is(img, u)")
    page.assert_clean()


def password_stays_secret(_: Browser, ui: Ui) -> None:
    assert PASSWORD in ui.lab.on("h1", "weft endpoint ls --format json")
    for method, path in ROUTES:
        status, body = ui.request(method, path)
        assert status == 200 and PASSWORD not in body, (path, status, body)


def requests_are_refused(_: Browser, ui: Ui) -> None:
    token, port = ui.url.split("=")[1], urlsplit(ui.url).port
    for route, wrong in itertools.product(ROUTES, ["", "Bearer", f"Bearer {token[:-1]}", f"Bearer {token[::-1]}"]):
        assert ui.request(*route, Authorization=wrong)[0] == 401, (route, wrong)
    for route in [*ROUTES, ("GET", "/"), ("GET", "/main.js")]:
        for host in ["other.example", f"other.example:{port}", f"127.0.0.1.other.example:{port}"]:
            assert ui.request(*route, Host=host)[0] == 403, (route, host)
    for route in ["GET /api/tokens/worker", "GET /v1/status", "GET /api/../v1/status", "POST /api/networks",
                  "POST /api/capture", "DELETE /api/services", "DELETE /api/services/site"]:
        assert ui.request(*route.split())[0] in (404, 405), route
    assert ui.request("POST", "/api/paths", ["h1"] * 17)[0] == 400
    # A name cannot lead to another route of the agent.
    [report] = json.loads(ui.request("POST", "/api/paths", ["../tokens/worker?"])[1])
    assert not report["paths"] and "no node `../tokens" in report["error"], report


def new_tab_gets_the_token(page: Browser, ui: Ui) -> None:
    first = page.current_window_handle
    page.switch_to.new_window("window")
    page.get(ui.url.split("#")[0] + "#view=services")
    page.sees("td", "site")
    page.close()
    page.switch_to.window(first)


def page_needs_token(page: Browser, ui: Ui) -> None:
    page.execute_script("sessionStorage.clear()")
    for url in [ui.url.split("#")[0], f"{ui.url}00"]:
        page.visit(url)
        page.sees("#refused", "weft ui")
    page.get(ui.url)
    page.sees(".box", "site")


def lost_server_is_marked(page: Browser, ui: Ui) -> None:
    ui.process.terminate()
    page.sees("#lost", "connection to weft ui is lost")
    page.sees(".lost .box", "site")
