"""What the page makes of generated clusters."""

import itertools
import threading

import display_mesh
import generated
from browser import Browser, run_cases
from selenium.webdriver import Keys

VIEWS = dict(zip("1234567890p", "Map Mesh Hosts Services Tasks Networks Policies Volumes Flows Events Problems".split(),
                 strict=True))


def run(page: Browser, _: str) -> None:
    server = generated.Server(generated.empty())
    threading.Thread(target=server.serve_forever, daemon=True).start()
    run_cases([large_map_is_bounded, overflow_is_announced, stacks_have_frames, updates_keep_user_state,
               tasks_have_their_slots_name, outage_fits_a_phone, panel_makes_way_on_a_phone, denials_name_their_policy,
               failures_age_out, group_shows_its_denial, links_select_exactly, panels_put_containers_first,
               host_shows_its_floating_ip, service_shows_its_build, old_data_is_marked, absence_is_explained,
               *display_mesh.CASES], page, server)


def overlap(a: dict, b: dict) -> bool:
    return not any(one["right"] < two["left"] or one["bottom"] < two["top"] for one, two in [(a, b), (b, a)])


def assert_readable(page: Browser) -> None:
    boxes = page.each(".box", "e.getBoundingClientRect().toJSON()")
    assert 1 < len(boxes) <= 40, len(boxes)
    assert all(box["width"] > 110 for box in boxes), boxes
    for a, b in itertools.combinations(boxes, 2):
        assert not overlap(a, b), (a, b)


def large_map_is_bounded(page: Browser, server: generated.Server) -> None:
    server.cluster = generated.large()
    page.visit(server.url)
    page.sees(".edge")
    page.sees("#health", "/1,000")
    assert_readable(page)
    page.each('.box[data-key="stack:billing"]', "e.focus()")
    page.press(Keys.ENTER)
    page.sees(".box", "billing_web")
    assert_readable(page)
    page.go("scope=network:proxy")
    page.sees(".box", "wiki_web")
    assert_readable(page)
    page.press(Keys.ESCAPE)
    for key, view in VIEWS.items():
        page.press(key)
        page.sees("main :is(h1, h2)", view[1:])
    page.assert_clean()


def overflow_is_announced(page: Browser, server: generated.Server) -> None:
    server.cluster = generated.flat()
    page.visit(f"{server.url}&scope=network:all")
    page.sees(".edge")
    page.sees(".box", "961 more")
    assert_readable(page)
    page.each("#toolbar .action", "e.click()")
    page.sees("#rest", "100 of 1,000")
    page.each("#rest a", "e.click()")
    page.sees("tr:nth-child(200)")


def updates_keep_user_state(page: Browser, server: generated.Server) -> None:
    server.cluster = generated.large()
    # Failing flows would stay at the top.
    server.cluster.flows["flows"] = [flow for flow in server.cluster.flows["flows"] if not flow["unanswered"]]
    page.visit(f"{server.url}&view=flows")
    page.sees("td")

    def reverse_rows() -> None:
        rows = page.each("tbody tr")
        server.cluster.flows["flows"].reverse()
        page.until("new order", lambda: page.each("tbody tr") == rows[::-1])

    page.press("/", "_ai", Keys.LEFT, "p")
    reverse_rows()
    assert page.each("input:focus", "[e.value, e.selectionStart]") == [["_api", 3]]
    page.press(Keys.DOWN, Keys.DOWN)
    page.each("td a:focus", "getSelection().selectAllChildren(e.closest('tr'))")
    page.each("#content", "e.scrollTop = 300")
    state = ("tr:focus-within", "[e.dataset.key, String(getSelection()), e.closest('#content').scrollTop > 0]")
    [before] = page.each(*state)
    reverse_rows()
    assert all(before) and page.each(*state) == [before], (before, page.each(*state))
    page.refresh()
    page.sees('#filter[value="_api"]')


def tasks_have_their_slots_name(page: Browser, server: generated.Server) -> None:
    server.cluster = generated.small()
    for view, selector in (("hosts", ".squares .named"), ("events", "td")):
        page.visit(f"{server.url}&view={view}")
        page.sees(selector, "storefront.2")
        assert generated.TASK_ID not in "".join(page.each(selector))


def host_shows_its_floating_ip(page: Browser, server: generated.Server) -> None:
    server.cluster = generated.small()
    holder = server.cluster.nodes[1]["name"]
    server.cluster.status["floating_ips"] = [{"address": "192.0.2.100", "holder": holder}]
    page.visit(f"{server.url}&view=hosts")
    page.sees(f'.tile[data-key="node:{holder}"]', "holds 192.0.2.100")


def outage_fits_a_phone(page: Browser, server: generated.Server) -> None:
    server.cluster = generated.large()
    server.cluster.service("once", 0, [])
    server.cluster.services[-1]["workload"]["completed"] = 1
    page.visit(f"{server.url}&scope=network:billing")
    page.sees(".edge.bad", "billing_api → billing_db")
    with page.phone():
        for view, selector, text in [
            ("services&filter=once", ".badge.plain", "completed"), ("services", "td", "billing"),
            ("tasks", "tr", "shop:2" "10 h"), ("flows&filter=billing", "td", "3 unanswered"),
            ("map", ".client .badge.bad", "2 flows failing"), ("mesh", "figcaption", "49 host down"),
            ("networks", "td", "billing"), ("problems", ".note", "Not examined: h37 (down)"),
        ]:
            page.go(f"view={view}")
            page.sees(f'main[data-key^="{view.split("&")[0]} "] {selector}', text)
            assert all(page.each("#content, main, nav", "e.scrollWidth <= e.clientWidth")), view
        assert min(page.each(".finding > div", "e.clientWidth")) > 300


def denials_name_their_policy(page: Browser, server: generated.Server) -> None:
    server.cluster = generated.small()
    server.cluster.deny("cache", "db", 22, "back")
    server.cluster.deny("search", "db", 22, "back", audited=True)
    page.visit(f"{server.url}&view=map")
    page.sees(".edge.bad", "cache → db: 22/tcp, idle, denied by policy guard")
    page.visit(f"{server.url}&view=flows")
    page.sees(".badge.plain", "audited by policy guard")
    page.go("view=policies")
    page.sees("tr", "guard" "enforce" "service=db " "allow from service=orders,port=5432 name=backup " "allow to none")


def service_shows_its_build(page: Browser, server: generated.Server) -> None:
    server.cluster = generated.small()
    service = server.cluster.services[0]
    service["workload"]["pin"] = dict(summary="0a1b from h2 at 2027-01-01T12:00:00Z")
    page.visit(f"{server.url}&select=service:{service['name']}")
    page.sees("aside", "0a1b from h2")


def absence_is_explained(page: Browser, server: generated.Server) -> None:
    server.cluster = generated.empty()
    status = server.cluster.status
    status["role"] = "worker"
    page.visit(f"{server.url}&view=tasks")
    page.sees(".empty", "Only managers")
    server.cluster.status = None
    page.sees("#lost", "agent is unreachable")
    server.cluster.status = status | {"cluster": None}
    page.sees(".empty", "weft init")
    page.misses("#lost")


def stacks_have_frames(page: Browser, server: generated.Server) -> None:
    cluster = server.cluster = generated.empty()
    names = ["shop_order-service", "shop_offer-service", "shop_quiet", "blog_web", "blog_db", "wiki_app", "proxy"]
    for name in names:
        network = "proxy" if name in ("blog_web", "proxy") else "back"
        cluster.service(name, 1, [network], publish=443 * (name == "proxy"))
    for flow in [("proxy", "shop_order-service", 80), ("proxy", "blog_web", 80), ("blog_web", "blog_db", 3306),
                 ("shop_order-service", "shop_offer-service", 80), ("shop_order-service", "address:192.0.2.9", 443)]:
        cluster.flow(*flow, 1e4)
    page.visit(server.url)
    page.sees(".edge")
    assert {"order-service", "offer-service", "web"} < set(page.each(".box .name"))
    assert_readable(page)
    place = "[e.dataset.key, e.getBoundingClientRect().toJSON()]"
    frames = dict(page.each(".outline", place))
    assert sorted(frames) == ["blog", "shop", "wiki"]
    for (stack, frame), (key, box) in itertools.product(frames.items(), page.each(".box", place)):
        assert overlap(frame, box) == key.startswith(f"service:{stack}_"), (stack, key)
    page.sees('.box[data-key="service:proxy"]', ":443")
    # The port, and a lock only for the encrypted network.
    mark = "[e.querySelector('text').textContent, !!e.querySelector('.icon')]"
    marks = dict(page.each(".tag", f"[e.dataset.key, {mark}]"))
    assert marks["service:blog_web service:blog_db"] == ["3306", True], marks
    assert marks["service:proxy service:blog_web"] == ["80", False], marks
    page.click('.edge[data-key="service:blog_web service:blog_db"]', x=0.06)
    page.sees("aside", "back encrypted, 3306/tcp")


def panel_makes_way_on_a_phone(page: Browser, server: generated.Server) -> None:
    server.cluster = generated.small()
    with page.phone(360):
        page.visit(server.url)
        page.sees(".client .server", "db" "5432")
        # The problem moves the list down as it arrives.
        page.sees("#urgent")
        # Nothing is scaled down or off the screen.
        assert not page.each("svg.map")
        assert all(page.each("nav a, .client", "e.getBoundingClientRect().right <= innerWidth"))
        page.click('.client[data-key="service:api"] a')
        page.sees("aside:focus", "api")
        page.each("main a", "e.focus()")
        assert page.each("aside:focus"), "a covered link has got the focus"
        page.click('nav a[href*="view=problems"]')
        page.sees("h1", "Problems")
        assert not page.each("aside")


def failures_age_out(page: Browser, server: generated.Server) -> None:
    cluster = server.cluster = generated.small()
    # A mistake of long ago beside a working flow, and one that is the only flow of its ends.
    cluster.flow("api", "orders", 81, 0, answered=False)
    cluster.flow("admin", "db", 22, 0, answered=False)
    for flow in cluster.flows["flows"]:
        flow["failed_s"] = 300 if flow["unanswered"] else None
    # A policy has permitted this flow since its last denial.
    cluster.deny("orders", "db", 5432, "back", idle_s=12)
    cluster.flow("api", "gone", 80, 1e4)
    page.visit(server.url)
    page.sees(".edge", "api → orders: 80/tcp")
    assert not page.each(".edge.bad, .box.bad")
    assert not [text for text in page.each(".edge, .box") if "81/" in text or "22/" in text or "gone" in text]
    page.go("view=flows")
    page.sees(".badge.plain", "3 unanswered, 5 min ago")
    page.sees(".badge.plain", "denied by policy guard, 12 s ago")
    page.sees("td", "gone (removed)")
    cluster.flows["flows"].reverse()
    page.visit(f"{server.url}&select=service:orders")
    page.sees('aside a[href*="to=orders%3A80"]', "Trace to")


def group_shows_its_denial(page: Browser, server: generated.Server) -> None:
    server.cluster = generated.large()
    server.cluster.deny("geo_web", "geo_db", 5432, "geo")
    page.visit(server.url)
    page.sees('.box.bad[data-key="stack:geo"]', "1 flow denied")


def links_select_exactly(page: Browser, server: generated.Server) -> None:
    cluster = server.cluster = generated.empty()
    for name in ["shop_db", "workshop_db", "shop_web"]:
        cluster.service(name, 1, ["back"])
    cluster.flow("shop_web", "shop_db", 5432, 1e4)
    cluster.deny("shop_web", "workshop_db", 5432, "back")
    page.visit(f"{server.url}&view=flows&filter=denied")
    page.agrees("denied rows", lambda: page.rows("To"), lambda: [["workshop_db"]])
    page.go("select=service:shop_db")
    page.click('aside a[href*="view=tasks"]')
    page.agrees("tasks", lambda: page.rows("Task"), lambda: [["shop_db.1"]])
    page.go(f"select=node:{cluster.services[0]['workload']['tasks'][0]['node']}")
    page.click('aside a[href*="scope=node"]')
    page.sees("h1", "Map / h")
    page.sees(".edge", "shop_web → shop_db")


def panels_put_containers_first(page: Browser, server: generated.Server) -> None:
    cluster = server.cluster = generated.small()
    cluster.services[0]["labels"]["weft.docker"] = "{}"
    cluster.networks[0]["warnings"].append("it has few free addresses")
    cluster.finding("error", "disk", "h2", "the disk is full", "remove some images")
    page.visit(f"{server.url}&select=service:traefik")
    page.sees("aside", "team=shop")
    assert page.each("aside section", "e.dataset.key")[-2:] == ["Containers", "Labels"]
    assert "weft.docker" not in page.each("aside")[0]
    page.go("select=node:h2")
    page.sees("aside .note")
    assert page.each("aside .note p") == ["the disk is full", "Remedy: remove some images"]
    page.go("select=network:front")
    page.sees("aside .note", "few free addresses")


def old_data_is_marked(page: Browser, server: generated.Server) -> None:
    server.cluster = generated.small()
    page.visit(f"{server.url}&view=volumes")
    page.sees("tr", "db-data" "present" "h2" "local volume" "db" "h1")
    server.cluster.volumes = None
    server.cluster.status["revision"] += 1
    page.sees(".old .note", "This is the state of")
    page.sees("header .badge", "partly old")
