"""Sends concurrent requests through Flask-Limiter. Each argument is the port of one pod."""

import sys
from concurrent.futures import ThreadPoolExecutor

from flask import Flask
from flask_limiter import Limiter


def create_site(port: str) -> Flask:
    site = Flask(__name__)
    Limiter(lambda: "client", app=site, default_limits=["5 per hour"], storage_uri=f"redis://127.0.0.1:{port}")
    site.add_url_rule("/", "index", lambda: "")
    return site


def count_admitted(site: Flask) -> int:
    return sum(site.test_client().get("/").status_code == 200 for _ in range(30))


with ThreadPoolExecutor(3) as pool:
    print(sum(pool.map(count_admitted, [create_site(port) for port in sys.argv[1:]])))
