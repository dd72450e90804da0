"""Runs Gitea with its sessions, cache and locks in Redis, and uses it as a browser would."""

import os
import re
import tempfile
from contextlib import ExitStack
from pathlib import Path
from urllib.error import URLError
from urllib.parse import urlencode
from urllib.request import HTTPCookieProcessor, ProxyHandler, build_opener

from harness import tool
from servers import Server, wait_until

SETTINGS = """
I_AM_BEING_UNSAFE_RUNNING_AS_ROOT = true
[server]
HTTP_ADDR = 127.0.0.1
HTTP_PORT = {port}
DISABLE_SSH = true
OFFLINE_MODE = true
[database]
DB_TYPE = sqlite3
[security]
INSTALL_LOCK = true
[oauth2]
JWT_SECRET = AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA
[log]
LEVEL = Fatal
logger.router.MODE =
[cron.update_checker]
ENABLED = false
[session]
PROVIDER = redis
PROVIDER_CONFIG = {redis}
[cache]
ADAPTER = redis
HOST = {redis}
[global_lock]
SERVICE_TYPE = redis
SERVICE_CONN_STR = {redis}
"""


class User:
    def __init__(self, port: int, name: str) -> None:
        self.url, self.name, self.repositories = f"http://127.0.0.1:{port}", name, 0
        self.browser = build_opener(HTTPCookieProcessor(), ProxyHandler({}))

    def get(self, path: str) -> str:
        return self.browser.open(self.url + path, timeout=60).read().decode()

    def post(self, path: str, form: str = "", **fields: object) -> None:
        token = re.findall(r"csrfToken: '(.*?)'", self.get(form or path))[0]
        self.browser.open(self.url + path, urlencode({"_csrf": token, **fields}).encode(), timeout=60)

    def is_logged_in(self) -> bool:
        return "/user/logout" in self.get("/")

    def check(self) -> None:
        """Creates a repository, which takes a lock, and opens it, which fills the cache."""
        assert self.is_logged_in(), self.name
        self.repositories += 1
        owner = re.findall(r'name="uid" value="(\d+)"', self.get("/repo/create"))[0]
        self.post("/repo/create", uid=owner, repo_name=self.repositories, auto_init="on", readme="Default")
        assert "README.md" in self.get(f"/{self.name}/{self.repositories}")

    def log_out(self) -> None:
        self.post("/user/logout", form="/")
        assert not self.is_logged_in()


class Gitea(Server):
    def __init__(self, stack: ExitStack) -> None:
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        super().__init__(stack)

    def start(self, redis_port: int) -> None:
        if hasattr(self, "process"):
            self.stop()
        settings = SETTINGS.format(port=self.port, redis=f"redis://127.0.0.1:{redis_port}/0")
        (self.folder / "app.ini").write_text(settings)
        program = tool("gitea")
        variables = [f"HOME={self.folder}", f"PATH={Path(program).parent}:{os.environ['PATH']}"]
        self.spawn("env", *variables, program, "web", "--quiet", "-w", self.folder, "-c", self.folder / "app.ini")

        def is_up() -> bool:
            try:
                return bool(User(self.port, "").get("/"))
            except URLError:
                return False

        wait_until(is_up)

    def sign_up(self, name: str) -> User:
        user = User(self.port, name)
        user.post(
            "/user/sign_up", user_name=name, email=f"{name}@example.com", password="long enough", retype="long enough"
        )
        return user
