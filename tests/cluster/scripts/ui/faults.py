"""Compares the page with the command line while things break. Each case continues from the previous one.

h1 to h3 are managers, and h4 is a worker. The client on h4 calls the site on h2, so the page's host h1 is no end of
their tunnel. Only h3 has Docker.
"""

import itertools
import json
import subprocess
from pathlib import Path

from browser import Browser, run_cases
from lab import CLIENT, SERVER, Lab, started
from selenium.webdriver import Keys
from server import Ui, serve

DAEMON = Path(__file__).resolve().parents[2] / "tests/cluster/containers/docker/daemon.sh"
DOCKER = "docker --host unix:///run/weft/docker.sock"
CREATE = f"{DOCKER} service create --detach --no-resolve-image"
PAIRS = [f"h{one} – h{other}" for one, other in itertools.combinations(range(1, 5), 2)]
EDGE = '.edge[data-key="container:client service:site"]'


def run(page: Browser, program: str) -> None:
    with started(program, "--hosts=4", "--managers=3") as lab, serve(lab) as ui:
        run_cases([lists_agree, broken_tunnel_has_its_remedy, worker_knows_its_own_pairs, healed_tunnel_works,
                   traces_are_no_traffic, changed_policy_outdates_a_trace, removed_service_disappears,
                   lost_host_is_down, permitted_flow_has_recovered, relayed_pair_names_its_relay,
                   lost_tasks_are_orphaned, lost_quorum_is_marked], page, ui)


def drop(lab: Lab, host: str, table: str, match: str = "") -> None:
    """Drops packets on the underlay. Decrypted packets have the same addresses, but arrive on another interface."""
    chain = f"chain in {{ type filter hook prerouting priority -300; iifname eth0 {match} drop; }}"
    lab.on(host, "nft", f"table inet {table} {{ {chain}; }}")


def pairs_are(page: Browser, usual: str, others: dict[str, str]) -> None:
    wanted = [[pair, others.get(pair, usual)] for pair in PAIRS]
    page.agrees("states of the pairs", lambda: page.rows("Pair", "State"), lambda: wanted)


def problems_agree(page: Browser, lab: Lab, host: str) -> None:
    def wanted() -> list[str]:
        return sorted(letters(finding["remedy"]) for finding in lab.ask(host, "status")["findings"])

    page.go("view=problems")
    page.sees('main[data-key^="problems "]')
    page.agrees("problems", lambda: sorted(letters(text[8:]) for text in page.each(".finding .remedy")), wanted)


def letters(text: str) -> str:
    """The page sets quoted commands as code."""
    return text.replace("'", "").replace("`", "")


def lists_agree(page: Browser, ui: Ui) -> None:
    lab = ui.lab
    lab.on("h3", "sh -c", DAEMON.read_text(), "docker", "start", "--bridge=")
    lab.on("h1", "weft network create app --attachable")
    lab.on("h1", "weft network create idle --encrypted")
    lab.on("h1", "weft service create site --network app --publish 8080:80")
    lab.on("h2", "weft run --network app --name site1 --service site --detach -- /usr/bin/python3 -c", SERVER)
    page.until("listener", lambda: lab.on("h2", "weft exec site1 -- ss -Hltn sport = 80"))
    lab.on("h4", "weft run --network app --name client --detach -- /usr/bin/python3 -c", CLIENT)
    lab.on("h1", f"{CREATE} --name bare --publish mode=host,published=9000,target=80 box")
    lab.on("h1", f"{CREATE} --name kept --mount source=data,target=/data box")
    page.visit(f"{ui.url}&view=networks")
    networks = {network["name"]: network for network in lab.ask("h1", "network ls")}
    wanted = [[name, row["subnets"][0]["cidr"], str(row["vni"]), "encrypted" if row["encrypted"] else "none"]
              for name, row in sorted(networks.items())]
    page.agrees("networks", lambda: page.rows("Name", "Subnets", "VNI", "Encryption"), lambda: wanted)
    page.go("view=services")
    page.until("service without a network", lambda: ["bare", "1/1", "9000 → 80/tcp (host)", "1"]
               in page.rows("Name", "Ready", "Published ports", "Hosts"))
    page.go("view=volumes")
    page.sees("tr", "data" "present" "h3")
    assert page.rows("Name", "Host") == [[row["name"], row["node"]] for row in lab.ask("h1", "volume ls")]
    page.go("view=mesh")
    pairs_are(page, "working", {})
    # Nothing else measures round trips on a LAN.
    page.until("round trips", lambda: all(trip.endswith(" ms") for [trip] in page.rows("Round trip")))
    assert {mtu for [mtu] in page.rows("MTU")} == {str(node["underlay_mtu"]) for node in lab.ask("h1", "node ls")}
    page.click('.chip[href*="network%3Aapp"]')
    page.sees("aside", "8080 → 80/tcp" "site")
    facts = page.facts()
    assert (facts["VNI"], facts["Hosts"]) == (str(networks["app"]["vni"]), "h2, h4"), facts
    assert networks["app"]["subnets"][0]["cidr"] in facts["Subnets"] and page.rows("Pair") == [["h2 – h4"]]


def broken_tunnel_has_its_remedy(page: Browser, ui: Ui) -> None:
    page.go("view=map")
    page.sees(f"{EDGE}.plain")
    drop(ui.lab, "h2", "cut", "ip saddr 198.18.0.4 udp dport 4789")

    def shows_a_remedy() -> bool:
        findings = [finding for finding in ui.lab.ask("h1", "status")["findings"] if finding.get("pairs")]
        assert all(finding["pairs"] == [["h2", "h4"]] for finding in findings), findings
        shown = letters("".join(page.each("#urgent")))
        return any(letters(finding["remedy"]) in shown for finding in findings)

    page.until("remedy on the map", shows_a_remedy)
    page.sees(f"{EDGE}:not(.plain)", "broken tunnel")
    page.sees("#health", "1" "broken pair")
    page.each('#urgent a[href*="view=mesh"]', "e.click()")
    pairs_are(page, "working", {"h2 – h4": "broken"})
    page.sees("aside .remedy")
    page.sees("aside .direction", "plain VXLAN" "blocked")
    problems_agree(page, ui.lab, "h1")


def worker_knows_its_own_pairs(page: Browser, ui: Ui) -> None:
    with serve(ui.lab, "h4") as worker:
        page.visit(f"{worker.url}&view=mesh")
        pairs_are(page, "unknown", {"h1 – h4": "working", "h2 – h4": "broken", "h3 – h4": "working"})
        page.sees(".note", "A worker knows only its own tunnels")
        [report] = json.loads(worker.request("POST", "/api/paths", ["h1"])[1])
        assert not report["paths"] and "run this on a manager" in report["error"], report
        for view, text in [("tasks", "Only managers"), ("policies", "No policies"), ("volumes", "on this worker")]:
            page.go(f"view={view}")
            page.sees(".empty", text)
        problems_agree(page, ui.lab, "h4")
        page.sees(".note", "Not examined: h1, h2, h3")
        page.assert_clean()
        page.visit(f"{ui.url}&view=mesh")


def healed_tunnel_works(page: Browser, ui: Ui) -> None:
    page.sees(".tunnel.bad")
    ui.lab.on("h2", "nft delete table inet cut")
    pairs_are(page, "working", {})
    assert not page.each("#urgent") and "broken" not in page.each("#health")[0]
    problems_agree(page, ui.lab, "h1")


def traces_are_no_traffic(page: Browser, ui: Ui) -> None:
    lab = ui.lab
    page.go("view=map")
    lab.on("h1", "weft policy create ssh --for service=site --deny-from name=client,port=22 --deny-from",
           "name=client,port=53/udp")
    lab.on("h1", "weft policy create trial --for service=site --deny-from name=client,port=23 --audit")
    targets = "site:81 site:22 site:23 site:53/udp site:54/udp 198.18.0.254:81 198.18.0.254:54/udp".split()
    outcomes = [json.loads(ui.request("POST", "/api/trace", dict(source="client", destination=target))[1])["verdict"]
                for target in targets]
    assert [verdict["outcome"] for verdict in outcomes[:4]] == ["refused", "denied", "refused", "denied"], outcomes
    # Real packets follow the probes, so the report that has them would have the probes too.
    lab.on("h4", "weft exec client -- bash -c",
           "echo >/dev/udp/site/55; timeout 0.5 bash -c ': </dev/tcp/site/22'; true")

    def ports() -> list[list[int]]:
        report = lab.ask("h1", "flows --duration 1ms --from client")
        # A host that refuses a real attempt counts it as a flow too.
        flows = {flow["port"] for flow in report["flows"]} - {22}
        return [sorted(flows), sorted(denial["port"] for denial in report["denials"])]

    page.agrees("flows without probes", ports, lambda: [[55, 80], [22]])
    page.go("view=flows&filter=denied")
    page.agrees("denied flows", lambda: page.rows("From", "To", "Port"), lambda: [["client", "site", "22/tcp"]])


def changed_policy_outdates_a_trace(page: Browser, ui: Ui) -> None:
    lab, form = ui.lab, "view=policies&trace=1&from=client&to=site:80"
    page.go(form)
    page.sees("form button:focus")
    page.press(Keys.ENTER)
    page.sees("#verdict[data-outcome=reached]")
    lab.on("h1", "weft policy update ssh --deny-from name=client")
    page.sees("#traced", "The cluster has changed since")
    assert not page.each("#result .good")
    wanted = [[policy["name"], str(policy["selected"])] for policy in lab.ask("h1", "policy ls")]
    page.sees("tr", "ssh" "enforce" "service=site " "deny from name=client " "1")
    assert page.rows("Name", "Endpoints") == wanted
    page.press(Keys.ESCAPE)
    page.misses("aside")
    page.go(form)
    page.sees("form button:focus")
    assert not page.each("#verdict")
    page.press(Keys.ENTER)
    page.sees("#verdict[data-outcome=denied]", "policy ssh")
    check = subprocess.run(lab.command("exec", "h1", "--", *"weft policy check client site:80".split()),
                           capture_output=True, text=True)
    assert "denied: policy ssh" in check.stdout, check
    page.go("view=flows&filter=denied 80/tcp")
    page.sees(".badge.bad", "denied by policy ssh")
    lab.on("h1", "weft policy rm ssh trial")


def removed_service_disappears(page: Browser, ui: Ui) -> None:
    lab = ui.lab
    page.go("view=map")
    # As process 1, the shell ignores the signal, so the service remains for its grace period.
    lab.on("h1", f"{CREATE} --name brief --network app --stop-grace-period 5m box sh -c",
           "while :; do wget -q http://site; sleep 0.3; done")
    page.sees(".edge", "brief → site")
    lab.on("h1", f"{DOCKER} service rm brief")
    assert any("brief-removed-" in service["name"] for service in lab.ask("h1", "service ls"))
    page.until("end of the service", lambda: "brief" not in page.each("#content")[0])
    page.go("view=events")
    page.sees("tr", "service" "brief" "changed")
    assert "-removed-" not in page.each("#content")[0]
    assert "-removed-" not in lab.on("h1", "weft flows --duration 1ms")


def lost_host_is_down(page: Browser, ui: Ui) -> None:
    ui.lab.on("h1", "weft encryption always")
    page.go("view=mesh&select=node:h3")
    page.agrees("encryption", lambda: page.rows("Encryption"), lambda: [["all networks"]] * len(PAIRS))
    drop(ui.lab, "h3", "cut")
    pairs_are(page, "working", {pair: "host down" for pair in PAIRS if "h3" in pair})
    assert [node["name"] for node in ui.lab.ask("h1", "node ls") if node["status"] == "down"] == ["h3"]
    page.sees("#health", "3/4" "hosts ready")
    assert page.facts()["Status"] == "down" and not page.each("aside :is(dl, [data-key=Tunnels]) .good")


def permitted_flow_has_recovered(page: Browser, _: Ui) -> None:
    page.go("view=flows&filter=client 80/tcp")
    page.sees(".badge.plain", "denied by policy ssh, ")


def relayed_pair_names_its_relay(page: Browser, ui: Ui) -> None:
    drop(ui.lab, "h2", "apart", "ip saddr 198.18.0.4")
    drop(ui.lab, "h4", "apart", "ip saddr 198.18.0.2")
    page.go("view=mesh&select=pair:h2 h4")
    # The page would also show a relay for a moment if no packet got through.
    request = ui.lab.command("exec", "h4", "--", *"weft exec client -- timeout 2 bash -c".split(),
                             ": </dev/tcp/site/80")
    page.until("connection through the relay", lambda: subprocess.run(request, capture_output=True).returncode == 0)
    page.sees('.tag[data-state="relayed"]', "via h1")
    page.sees("aside", "through the relay h1")

    def relays() -> list:
        ends = [(host, path) for host in ["h2", "h4"] for path in ui.lab.ask(host, "status")["paths"]]
        return sorted([host, path["to"], path["relay"]["node"]] for host, path in ends
                      if path["from"] == host and path["relay"] and path["to"] != "h3")

    page.agrees("relays", relays, lambda: [["h2", "h4", "h1"], ["h4", "h2", "h1"]])
    assert [pair for pair, path in page.rows("Pair", "Path") if "via" in path] == ["h2 – h4"]


def lost_tasks_are_orphaned(page: Browser, ui: Ui) -> None:
    def tasks() -> list[list[str]]:
        lines = ui.lab.on("h1", f"{DOCKER} service ps bare kept --format", "{{.Name}} {{.CurrentState}}").splitlines()
        return sorted(line.lower().split()[:2] for line in lines)

    page.go("view=tasks")
    page.sees("tr", "bare.1" "h3" "orphaned")
    page.agrees("tasks", lambda: page.rows("Task", "State"), tasks)
    page.sees("#health", "0/2" "tasks running")
    assert ui.lab.on("h1", f"{DOCKER} service ls --format {{{{.Replicas}}}}").split() == ["0/1", "0/1"]
    assert "running" not in page.each("#toolbar")[0]


def lost_quorum_is_marked(page: Browser, ui: Ui) -> None:
    drop(ui.lab, "h2", "cut")
    page.go("view=hosts")
    page.sees("#health", "No quorum")
    page.sees('.tile[data-key="node:h2"]', "unreachable")
    page.sees("#health", "tasks running, last known")
    managers = ui.lab.ask("h1", "status")["managers"]
    assert managers["reachable"] < managers["needed"], managers
    page.sees('.tile[data-key="node:h4"]', "unknown")
    lines = ui.lab.on("h1", "weft node ls").replace("*", "").splitlines()
    assert [line.split()[2] for line in lines[1:]] == ["ready", "unreachable", "down", "unknown"], lines
    page.go("view=mesh")
    page.sees(".tunnel")
    assert not page.each('.tunnel.good:is([data-key*="h2"], [data-key*="h3"])')
    problems_agree(page, ui.lab, "h1")
