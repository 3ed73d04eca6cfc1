"""A Django application, on the listening socket whose descriptor is the argument."""

import socket
import sys

import uvicorn
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.http import HttpResponse
from django.urls import path


def page(request, **_):
    return HttpResponse(request.META.get("HTTP_X_USER", ""))


if __name__ == "__main__":
    settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], MIDDLEWARE=["django.middleware.common.CommonMiddleware"])
    urlpatterns = [path(route, page) for route in ("healthz", "profile", "admin/users", "export", "teams/<team>/billing")]
    config = uvicorn.Config(get_asgi_application(), log_level="error", lifespan="off")
    uvicorn.Server(config).run([socket.socket(fileno=int(sys.argv[1]))])
