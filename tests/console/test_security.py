"""Users' text, other websites, proxies and the settings that restrict the console."""

import re
from pathlib import Path
from urllib.error import HTTPError
from urllib.parse import quote
from urllib.request import urlopen

import pytest
from node import ADMIN_PORT, CLIENT_PORT, Node
from playwright.sync_api import Browser, Error, expect
from processes import start, wait_for

from console import Console, admin_url, append, launch, restore_point

MARKUP = '"><img src=x onerror=alert(1)><script>alert(2)</script>'
RECORDS = "/v1/tenants/default/streams/orders/records"
PROXY_PORT = 18710


@pytest.fixture
def proxy(node):
    """nginx with the manual's configuration for the console (also with a password), a bare proxy for the client port, and a blank page."""
    manual = (Path(__file__).parents[2] / "docs/operations/console.md").read_text()
    location = re.search(r"```nginx\n(.*?)```", manual, re.DOTALL)[1].replace("http://127.0.0.1:7702", admin_url(node))
    (node.directory / "passwords").write_text("ada:{PLAIN}secret\n")
    guarded = location.replace("/duramen/ {", "/guarded/ { auth_basic console; auth_basic_user_file passwords;")
    temporary = "".join(f"{kind}_temp_path {kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (node.directory / "nginx.conf").write_text(f"""
        daemon off; master_process off; pid nginx.pid; events {{}}
        http {{
            access_log off; {temporary}
            upstream duramen {{ server {node.host}:{CLIENT_PORT}; }}
            server {{
                listen {node.host}:{PROXY_PORT};
                {location}
                {guarded}
                location /v1/ {{ proxy_pass http://duramen; proxy_http_version 1.1; }}
                location = / {{ default_type text/html; return 200 "<p>page</p>"; }}
            }}
        }}""")
    with start(node.directory / "nginx.log", "nginx", "-e", "stderr", "-p", node.directory, "-c", "nginx.conf") as nginx:
        try:
            wait_for("nginx", lambda: urlopen(f"http://{node.host}:{PROXY_PORT}/").read())
            yield f"http://{node.host}:{PROXY_PORT}"
        finally:
            nginx.kill()


def test_markup_in_records_keys_and_cursors_stays_inert(console, tmp_path):
    with Node(tmp_path, {"access.tokens": "accept"}) as node:
        append(node, "orders", [{"key": MARKUP, "value": f"{MARKUP}\u202e", "headers": [[MARKUP, MARKUP]]}])
        node.ctl("cursor", "commit", "orders", MARKUP, "1")
        time = restore_point(node, "then")
        node.ctl("cursor", "delete", "orders", MARKUP)
        console.open(node, "stream?name=orders&record=0")
        assert console.content.inner_text().count(MARKUP) == 6
        console.shows("\\u202e")
        past = f"name=orders&at={time}"
        for view in f"stream?{past}&tab=consumers", f"restore?{past}&mode=copy", "audit", f"streams?prefix={quote(MARKUP)}":
            console.visit(view)
            console.shows(MARKUP)
            expect(console.page.locator("main :is(img, script)")).to_have_count(0)


def test_content_security_policy_blocks_markup_and_other_origins(browser, node, proxy):
    with browser.new_page() as page:
        page.goto(f"{admin_url(node)}/ui/")
        with pytest.raises(Error, match="TrustedHTML"):
            page.evaluate("document.body.innerHTML = '<b>'")
        with pytest.raises(Error, match="Failed to fetch"):
            page.evaluate("(url) => fetch(url, { mode: 'no-cors' })", proxy)


def test_console_restores_behind_a_path_prefix(console, node, proxy):
    node.append("orders", ["one"])
    node.ctl("stream", "delete", "orders")
    console.open(node, "deleted", base=f"{proxy}/duramen")
    console.follow("orders", "Restore to this time…")
    console.enter("To confirm", "orders")
    console.shows("The restore has finished")


def test_sign_in_works_behind_basic_authentication(browser: Browser, node: Node, proxy: str) -> None:
    node.append("orders", ["one"])
    node.kill()
    node.start({"access.tokens": "require"})
    with browser.new_page(http_credentials={"username": "ada", "password": "secret"}) as page:
        statuses: set[int] = set()
        page.on("response", lambda response: statuses.add(response.status))
        console = Console(page)
        console.open(node, "streams", base=f"{proxy}/guarded")
        console.enter("Access token", f"duramen_{'0' * 64}")
        console.shows("unknown to this cluster")
        console.enter("Access token", (node.data / "admin.token").read_text())
        expect(console.link("orders")).to_be_visible()
        assert 401 not in statuses, "the browser would ask for the proxy's password again"


def test_other_site_can_neither_restore_nor_frame_the_console(browser, node, proxy):
    node.append("orders", ["one"])
    node.ctl("stream", "delete", "orders")
    with browser.new_page() as page:
        page.goto(proxy)
        url = f"{admin_url(node)}/v1/tenants/default/streams/orders/restore"
        page.evaluate("(url) => fetch(url, { method: 'POST', mode: 'no-cors', body: '{}' }).catch(() => {})", url)
        assert wait_for("the rejection", lambda: node.metric("duramen_requests_total", status="403")) == [1]
        with page.expect_console_message(lambda line: "frame-ancestors" in line.text):
            page.set_content(f'<iframe src="{admin_url(node)}/ui/"></iframe>')
    assert node.ctl_json("stream", "list") == []


def test_rebound_name_cannot_read_but_proxies_and_listed_names_can(playwright, node, proxy):
    node.append("orders", ["one"])
    node.kill()
    node.start({"listen.browser_hosts": "listed.test"})
    disguise = {
        "referrerPolicy": "no-referrer",
        "headers": {"user-agent": "curl", "accept-language": "", "via": "1.1 x", "connection": "close"},
    }
    with launch(playwright, f"MAP *.test {node.host}") as browser:
        page = browser.new_page()
        for host, path, expected in [
            (f"rebound.test:{CLIENT_PORT}", RECORDS, 403),
            (f"rebound.test:{ADMIN_PORT}", RECORDS, 403),
            (f"rebound.test:{ADMIN_PORT}", "/admin/config", 403),
            (f"listed.test:{ADMIN_PORT}", RECORDS, 200),
            (f"proxy.test:{PROXY_PORT}", RECORDS, 200),
        ]:
            # Any response gives the script this origin.
            page.goto(f"http://{host}/")
            for options in {}, disguise:
                assert page.evaluate("async ([path, options]) => (await fetch(path, options)).status", [path, options]) == expected, host


def test_setting_disables_the_console_and_its_routes(tmp_path):
    with Node(tmp_path, {"listen.console": "false"}) as node:
        for path in "/ui/", "/v1/tenants":
            with pytest.raises(HTTPError, match="404"):
                node.admin(path)


def test_sign_in_form_is_not_served_without_tls(secure_cluster):
    with pytest.raises(HTTPError, match="400"):
        urlopen(f"http://{secure_cluster.nodes[0].host}:{ADMIN_PORT}/ui/")
