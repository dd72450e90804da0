"""Uses Channels' pub/sub layer, cacheops and requests-cache. Each argument is the port of one pod."""

import asyncio
import sys
import threading
from http.server import HTTPServer, SimpleHTTPRequestHandler

import django
import redis
import requests_cache
from channels_redis.pubsub import RedisPubSubChannelLayer
from django.conf import settings
from django.core.management import call_command
from django.db import connection
from django.test.utils import CaptureQueriesContext

URLS = [f"redis://127.0.0.1:{port}" for port in sys.argv[1:]]


async def chat():
    layers = [RedisPubSubChannelLayer(hosts=[url]) for url in URLS]
    names = [await layer.new_channel() for layer in layers]
    for layer, name in zip(layers, names, strict=True):
        await layer.group_add("room", name)
    # The layer does not wait for the confirmation of a subscription.
    while redis.from_url(URLS[0]).pubsub_numsub("asgi__group__room")[0][1] < len(layers):
        await asyncio.sleep(0.02)
    for number in range(3):
        await layers[0].group_send("room", {"number": number})
    await layers[0].send(names[2], {"number": "direct"})
    for layer, name, count in zip(layers, names, (3, 3, 4), strict=True):
        print([(await layer.receive(name))["number"] for _ in range(count)])
        await layer.flush()


def cache_queries():
    settings.configure(
        INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "cacheops"],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
        CACHEOPS_REDIS=URLS[1],
        CACHEOPS={"auth.group": {"ops": "all", "timeout": 900}},
    )
    django.setup()
    call_command("migrate", verbosity=0)
    groups = django.apps.apps.get_model("auth", "Group").objects
    for name in "ab":
        groups.create(name=name)
        with CaptureQueriesContext(connection) as queries:
            print([len(groups.all()) for _ in range(3)], len(queries))


def cache_responses():
    server = HTTPServer(("127.0.0.1", 0), type("Quiet", (SimpleHTTPRequestHandler,), {"log_message": lambda *_: None}))
    threading.Thread(target=server.serve_forever, daemon=True).start()
    backends = [requests_cache.RedisCache(connection=redis.from_url(url)) for url in URLS]
    sessions = [requests_cache.CachedSession(backend=backend) for backend in backends]
    url = f"http://127.0.0.1:{server.server_port}/"
    print([session.get(url).from_cache for session in sessions], len(backends[1].urls()))
    backends[2].clear()
    print(sessions[0].get(url).from_cache)


asyncio.run(asyncio.wait_for(chat(), 60))
cache_queries()
cache_responses()
