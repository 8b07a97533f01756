"""What the page makes of the tunnels of generated clusters."""

import generated
from browser import Browser
from selenium.webdriver import Keys

# Returns the milliseconds of the fastest of some redraws, which a busy machine affects least.
REDRAW = """
return Math.min(...Array.from({length: 10}, () => {
  const start = performance.now();
  dispatchEvent(new HashChangeEvent("hashchange"));
  return performance.now() - start;
}))
"""


def pairs_show_their_tunnels(page: Browser, server: generated.Server) -> None:
    cluster = server.cluster = generated.Cluster(5, down=5)
    cluster.paths["h1", "h2"] = dict(plain=None, encrypted="working", relay="h3", rtt_us=14_210, nat=["h2"])
    cluster.paths["h1", "h3"] = dict(encrypted="keyless")
    cluster.paths["h1", "h4"] = dict(plain=None, rtt_us=None)
    cluster.paths["h2", "h3"] = dict(plain="unknown", rtt_us=None)
    cluster.paths["h2", "h4"] = dict(plain="narrow", rtt_us=300)
    cluster.nodes[1]["narrow_paths"]["id4"] = 1400
    cluster.silent = {"h3", "h4"}
    page.visit(f"{server.url}&view=mesh")
    page.sees(".note", "No answer from h3 (and 1 other host)")
    rows = page.rows("Pair", "State", "Encryption", "Path", "MTU")
    assert [row for row in rows if "h5" not in row[0]] == [
        ["h1 – h2", "working", "all networks", "via h3", "1500"],
        ["h1 – h3", "broken", "some networks", "direct", "1500"],
        ["h1 – h4", "unused", "", "direct", "1500"],
        ["h2 – h3", "unknown", "none", "direct", "1500"],
        ["h2 – h4", "degraded", "none", "direct", "1400"],
        # Neither end has answered.
        ["h3 – h4", "unknown", "", "", "1500"],
    ], rows
    assert {row[1] for row in rows if "h5" in row[0]} == {"host down"}
    assert page.each(".tag:has(.icon)", "e.dataset.key") == ["pair:h1 h2"]
    page.click('.tag[data-key="pair:h1 h2"]')
    page.sees("aside", "Behind NAT" "h2" "Round trip" "14.2 ms")
    # Only the failed answer of a host counts, not its earlier one.
    cluster.silent |= {"h1", "h2"}
    page.misses(".tunnel.good")


def large_mesh_is_a_matrix(page: Browser, server: generated.Server) -> None:
    cluster = server.cluster = generated.wide()
    page.visit(server.url)
    page.sees("#urgent", "permit 4789/udp")
    page.sees("#health", "1" "broken pair")
    page.sees(".box")
    assert not cluster.asked, "only the mesh and the panels need paths"
    page.press("2")
    page.sees("figcaption", "working")
    page.sees("figcaption", "unknown")
    assert len(cluster.asked[0]) == 16 and {"h26", "h101"} < set(cluster.asked[0]), cluster.asked
    assert page.rows("Pair", "State").count(["h26 – h101", "broken"]) == 1
    assert {"h26", "h101", "h133"} <= set(page.each(".axis.urgent text"))
    assert page.each("#picture", "e.getBoundingClientRect().bottom < innerHeight") == [True]
    assert len(page.each("main *")) < 2000
    assert page.execute_script(REDRAW) < 250
    page.click("#cells", x=150.5 / 200, y=60.5 / 200)
    page.sees("aside h2", "h61 – h151")
    page.sees("aside dl", "working")
    page.until("request for both hosts", lambda: {"h61", "h151"} < set(cluster.asked[-1]))
    page.press(Keys.ESCAPE, "/", "h26 broken", Keys.ENTER, Keys.ENTER)
    page.sees("aside .remedy", "permit 4789/udp")
    page.assert_clean()


CASES = [pairs_show_their_tunnels, large_mesh_is_a_matrix]
