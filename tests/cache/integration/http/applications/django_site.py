"""A Django site with sessions. The arguments are the listening socket's descriptor and the folder of static files."""

import socket
import sys
from pathlib import Path

import uvicorn
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.http import FileResponse, HttpResponse
from django.urls import path
from django.views.decorators.cache import cache_control
from django.views.static import serve


def sign_in(request, user):
    request.session["user"] = user
    return HttpResponse("signed in")


def page(request):
    return HttpResponse(f"for {request.session.get('user', 'nobody')}")


def export(request):
    return FileResponse(Path(sys.argv[2], f"{request.session.get('user', 'nobody')}.txt").open("rb"), as_attachment=True)


if __name__ == "__main__":
    settings.configure(
        ROOT_URLCONF=__name__,
        ALLOWED_HOSTS=["*"],
        SECRET_KEY="only for tests",
        SESSION_ENGINE="django.contrib.sessions.backends.cache",
        MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
    )
    urlpatterns = [
        path("sign-in/<user>", sign_in),
        path("page", page),
        path("profile", cache_control(max_age=60)(page)),
        path("export", export),
        path("<path:path>", serve, {"document_root": sys.argv[2]}),
    ]
    config = uvicorn.Config(get_asgi_application(), log_level="error", lifespan="off")
    uvicorn.Server(config).run([socket.socket(fileno=int(sys.argv[1]))])
