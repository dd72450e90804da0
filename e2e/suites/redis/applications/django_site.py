"""A Django site with sessions and a rate limit. This module is also its settings."""

import os
import socket

from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, HttpResponse
from django.urls import path
from django_ratelimit.decorators import ratelimit

CACHES = {"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": "redis://127.0.0.1:6379"}}
SESSION_ENGINE = "django.contrib.sessions.backends.cache"
SESSION_SAVE_EVERY_REQUEST = True
MIDDLEWARE = ["django.contrib.sessions.middleware.SessionMiddleware"]
ALLOWED_HOSTS = ["*"]
ROOT_URLCONF = __name__
SECRET_KEY = "test"


def login(request: HttpRequest) -> HttpResponse:
    request.session.cycle_key()
    request.session["user"] = request.GET["user"]
    return HttpResponse()


def logout(request: HttpRequest) -> HttpResponse:
    request.session.flush()
    return HttpResponse()


@ratelimit(key="get:user", rate="30/365d", block=False)
def limited(request: HttpRequest) -> HttpResponse:
    return HttpResponse("limited" if request.limited else "allowed")


urlpatterns = [
    path("pod", lambda _: HttpResponse(socket.gethostname())),
    path("user", lambda request: HttpResponse(request.session.get("user", ""))),
    path("login", login),
    path("logout", logout),
    path("limited", limited),
]
os.environ["DJANGO_SETTINGS_MODULE"] = __name__
application = get_wsgi_application()
