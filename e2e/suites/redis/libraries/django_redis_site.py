"""Uses django-redis's increments, locks and patterns. Each argument is the port of one pod."""

import sys
from concurrent.futures import ThreadPoolExecutor

from django.conf import settings
from django.core.cache import caches

settings.configure(
    CACHES={
        str(pod): {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": f"redis://127.0.0.1:{port}/1"}
        for pod, port in enumerate(sys.argv[1:])
    }
)


def count(thread: int) -> list[int]:
    return [caches[str(thread % 3)].incr("count") for _ in range(100)]


caches["0"].set("count", 0, 60)
with ThreadPoolExecutor(8) as pool:
    totals = {total for results in pool.map(count, range(8)) for total in results}
with caches["0"].lock("job"):
    locks = [caches["1"].lock("job").acquire(blocking=False)]
locks.append(caches["2"].lock("job").acquire(blocking=False))
print(len(totals), max(totals), locks, caches["1"].delete_pattern("cou*"), caches["2"].get("count"))
